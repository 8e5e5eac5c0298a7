//! How a change of the [shared configuration](super::config_revisions) reaches all masters (ADR 140).
//!
//! A master that starts with an edit of the current revision, and becomes healthy, records it as the next one. The others then
//! restart into it, one at a time. So the store holds only what has worked, and no command has to stay alive for a rollout. An edit
//! of an earlier revision is never recorded: it would undo what has changed since.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    advice::Advice,
    plan::{Plan, Refusal},
    survey::{Member, Survey, quorum},
};

/// What a master's files were made from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Base {
    /// The master is new, or has just been upgraded.
    #[default]
    Unknown,
    /// The revision with this digest.
    Revision(String),
    /// The operator has chosen them as the first revision.
    First,
    /// A restore has made them, so they replace whatever the restored store holds.
    Restored,
}

/// What a master publishes. Configurations are named by their digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MasterConfig {
    pub run_id: String,
    pub running: String,
    /// `None` if they cannot be read.
    pub files: Option<String>,
    /// Whether it has yet to show that it is healthy with what it runs.
    pub is_on_trial: bool,
    pub failure: Option<Failure>,
}

/// A configuration from which a master has returned to its last good one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Random. It tells this failure from an earlier one with the same cause.
    pub id: u32,
    pub digest: String,
    pub reason: String,
}

/// By member. `None` for one that has not published yet, or runs an earlier release.
pub type Masters = BTreeMap<String, Option<MasterConfig>>;

/// What a running master does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It runs the current revision.
    Agree,
    /// Record what it runs as the next revision, once it is healthy.
    Propose,
    /// Restart into the current revision.
    Follow,
    /// There is no revision, and the masters do not all run the same.
    Wait,
}

impl Base {
    /// Whether files with this base may replace the `current` revision.
    pub fn may_replace(&self, current: Option<&str>) -> bool {
        match self {
            Self::Unknown => false,
            Self::Revision(digest) => current == Some(digest),
            Self::First => current.is_none(),
            Self::Restored => true,
        }
    }
}

impl MasterConfig {
    fn has_edit(&self, current: Option<&str>) -> bool {
        self.files.as_deref().is_some_and(|files| files != self.running && Some(files) != current)
    }
}

pub fn decide(running: &str, base: &Base, current: Option<&str>, masters: &Masters) -> Action {
    let runs_the_same = |master: &Option<MasterConfig>| master.as_ref().is_some_and(|other| other.running == running);
    match current {
        Some(current) if current == running => Action::Agree,
        _ if base.may_replace(current) => Action::Propose,
        Some(_) => Action::Follow,
        None if !masters.is_empty() && masters.values().all(runs_the_same) => Action::Propose,
        None => Action::Wait,
    }
}

/// What `xebec config apply` has found.
pub struct Observation<'a> {
    pub survey: &'a Survey,
    pub masters: &'a Masters,
    pub current: Option<&'a str>,
    /// What this master's files say, and what they were made from.
    pub files: &'a str,
    pub base: &'a Base,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Try(Member),
    RollOut(Member),
}

/// # Errors
/// A master is not healthy or cannot follow, or another operator's change would be lost. With `force`, masters that are down are left
/// to follow when they return; `masters` must then lack them.
pub fn plan(seen: &Observation, force: bool) -> Result<Plan<Step>, Refusal> {
    let Observation { survey, masters, current, files, base } = *seen;
    let mut plan = Plan::of([]);
    survey.require_healthy_but(&survey.unhealthy())?;
    plan.require(survey.require_all_healthy(), force)?;
    require_settled(masters)?;

    let is_edited = current.is_none_or(|current| current != files && *base != Base::Revision(files.to_owned()));
    let first = if is_edited { survey.own_member() } else { None };
    if let Some(own) = first {
        if current.is_some() && !base.may_replace(current) {
            let reason =
                "this master's files are an edit of an earlier revision, and would undo what has changed since";
            plan.require(Err(Refusal::new(reason, "see `xebec config diff`")), force)?;
        }
        plan.require(require_one_edit(masters, current, (&own.name, files)), force)?;
        plan.steps.push(Step::Try(own.clone()));
    }

    let wanted = if is_edited { Some(files) } else { current };
    let running = |member: &Member| Some(masters.get(&member.name)?.as_ref()?.running.as_str());
    let healthy: Vec<_> = survey.members().iter().filter(|member| survey.is_healthy(member)).collect();
    let mut others: Vec<_> =
        healthy.iter().copied().filter(|member| Some(*member) != first && running(member) != wanted).collect();
    others.sort_by_key(|member| survey.leader() == Some(*member));
    plan.steps.extend(others.into_iter().cloned().map(Step::RollOut));

    if healthy.len() <= quorum(survey.voters().count()) && !plan.steps.is_empty() {
        plan.warnings
            .push("the quorum needs every healthy master, so the API is unavailable during each restart".into());
    }
    Ok(plan)
}

/// # Errors
/// A master runs an earlier release, or is trying a change.
pub fn require_settled(masters: &Masters) -> Result<(), Refusal> {
    for (name, master) in masters {
        let Some(master) = master else {
            let reason = format!("{name} is starting, or runs an earlier release");
            return Err(Refusal::new(reason, "wait for it, or finish the upgrade"));
        };
        if master.is_on_trial {
            return Err(Refusal::new(format!("{name} is trying a change"), "wait until it has finished"));
        }
    }
    Ok(())
}

/// The masters that have an edit which they do not run yet, each with its digest.
pub fn edits<'a>(masters: &'a Masters, current: Option<&str>) -> Vec<(&'a str, &'a str)> {
    let edit = |(name, master): (&'a String, &'a Option<MasterConfig>)| {
        Some((name.as_str(), master.as_ref().filter(|master| master.has_edit(current))?.files.as_deref()?))
    };
    masters.iter().filter_map(edit).collect()
}

/// # Errors
/// Another master has another edit than this one, which a rollout would replace.
pub fn require_one_edit(masters: &Masters, current: Option<&str>, (own, files): (&str, &str)) -> Result<(), Refusal> {
    match edits(masters, current).into_iter().find(|(name, digest)| *name != own && *digest != files) {
        Some((other, _)) => Err(Refusal::new(
            format!("{other} has another edit of the configuration than {own}, and would lose it"),
            "see `xebec config diff` on both, and `xebec config rollback --edit` to drop one",
        )),
        None => Ok(()),
    }
}

/// What `xebec status` says.
pub fn advise(masters: &Masters, current: Option<&str>) -> Advice {
    let mut advice = Advice::default();
    let known: Vec<_> = masters.iter().filter_map(|(name, master)| Some((name, master.as_ref()?))).collect();

    let Some(digest) = current else {
        if let Some([(one, _), (other, _)]) = known.windows(2).find(|pair| pair[0].1.running != pair[1].1.running) {
            advice.warnings.push(format!(
                "{one} and {other} run different configurations, so the cluster has none of its own yet: compare \
                 `xebec config diff` on each, and run `xebec config apply` on the right one."
            ));
        }
        return advice;
    };

    for (name, master) in known {
        match &master.failure {
            _ if master.is_on_trial => advice.warnings.push(format!("{name} is trying a change of the configuration.")),
            Some(failure) if failure.digest == digest && master.running != digest => advice.failures.push(format!(
                "{name} failed with the cluster's configuration ({}), and runs its last good one: remove the cause \
                 and run `xebec config apply`, or run `xebec config rollback`.",
                failure.reason
            )),
            _ if master.running != digest => advice.warnings.push(format!(
                "{name} does not run the cluster's configuration yet: it restarts into it once all masters are healthy."
            )),
            _ if master.has_edit(current) => advice.warnings.push(format!(
                "{name} has an edit that is not applied: see `xebec config diff` there, and run `xebec config apply`."
            )),
            _ => {}
        }
    }
    advice
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Try(member) => {
                write!(out, "try the change on {}, and record it once that master is healthy", member.name)
            }
            Self::RollOut(member) => write!(out, "restart {} into the cluster's configuration", member.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_refused, member, survey};

    /// One word for each master: what it runs, and after a `+` what its files say; `-` for an earlier release.
    fn masters(states: &str) -> Masters {
        let master = |state: &str| {
            let (running, files) = state.split_once('+').unwrap_or((state, state));
            (state != "-").then(|| MasterConfig {
                running: running.into(),
                files: Some(files.into()),
                ..Default::default()
            })
        };
        states.split(' ').zip(1..).map(|(state, number)| (format!("m{number}"), master(state))).collect()
    }

    fn base(digest: &str) -> Base {
        Base::Revision(digest.into())
    }

    /// On m1, whose files were made from `a`.
    fn apply(states: &str, current: &str, force: bool) -> Result<Vec<Step>, Refusal> {
        let masters = &masters(states);
        let files = masters["m1"].as_ref().unwrap().files.as_deref().unwrap();
        let survey = &survey("serving leading serving");
        Ok(plan(&Observation { survey, masters, current: Some(current), files, base: &base("a") }, force)?.steps)
    }

    #[test]
    fn only_an_edit_of_the_current_revision_is_recorded() {
        let others = masters("b a a");
        assert_eq!(decide("b", &base("a"), Some("a"), &others), Action::Propose);
        assert_eq!(decide("b", &Base::Restored, Some("a"), &others), Action::Propose);

        for earlier in [base("a"), base("b"), Base::Unknown, Base::First] {
            assert_eq!(decide("b", &earlier, Some("c"), &others), Action::Follow);
        }
    }

    #[test]
    fn upgraded_masters_that_differ_are_reported_and_none_is_chosen() {
        assert_eq!(decide("a", &Base::Unknown, None, &masters("a a a")), Action::Propose);
        assert_eq!(decide("a", &Base::Unknown, None, &masters("a a -")), Action::Wait);

        let differing = masters("a a b");
        assert_eq!(decide("a", &Base::Unknown, None, &differing), Action::Wait);
        assert!(advise(&differing, None).warnings[0].starts_with("m2 and m3 run different"));
        assert_eq!(decide("b", &Base::First, None, &differing), Action::Propose);
    }

    #[test]
    fn a_change_is_tried_here_and_reaches_the_leader_last() {
        let expected = [Step::Try(member(1)), Step::RollOut(member(3)), Step::RollOut(member(2))];
        assert_eq!(apply("a+b a+b a", "a", false).unwrap(), expected);
        assert_eq!(apply("a a a", "a", false).unwrap(), []);
    }

    #[test]
    fn a_master_that_is_down_is_left_out_only_by_force_and_with_a_quorum() {
        let beside = |states: &str, force| {
            let (survey, masters) = (&survey(states), &masters("a+b a"));
            plan(&Observation { survey, masters, current: Some("a"), files: "b", base: &base("a") }, force)
        };

        assert_refused(beside("serving leading down", false), "--force overrides");
        assert_refused(beside("running down down", true), "m1 is not healthy");

        let forced = beside("serving leading down", true).unwrap();
        assert_eq!(forced.steps, [Step::Try(member(1)), Step::RollOut(member(2))]);
        assert!(forced.warnings[1].contains("the API is unavailable"), "{forced:?}");
    }

    #[test]
    fn a_master_that_is_behind_finishes_the_rollout_and_proposes_nothing() {
        assert_eq!(apply("a b b", "b", false).unwrap(), [Step::RollOut(member(1))]);
    }

    #[test]
    fn another_operators_change_is_lost_only_by_force() {
        assert_refused(apply("a+c b b", "b", false), "earlier revision");
        assert_refused(apply("a+b a+c a", "a", false), "m2 has another edit");
        assert_eq!(apply("a+b a+c a", "a", true).unwrap().len(), 3);
        assert_refused(apply("a+b - a", "a", true), "earlier release");
    }

    #[test]
    fn only_a_failure_with_the_current_revision_is_reported() {
        let mut masters = masters("a");
        masters.get_mut("m1").unwrap().as_mut().unwrap().failure =
            Some(Failure { id: 0, digest: "b".into(), reason: "port taken".into() });

        assert!(advise(&masters, Some("b")).failures[0].contains("port taken"));
        assert!(advise(&masters, Some("a")).failures.is_empty());
    }
}
