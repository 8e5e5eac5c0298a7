//! `xebec restore`. Every restore makes a store with a new cluster ID, so it can neither oust nor be joined by the old members.

use std::fmt;

use jiff::Timestamp;

use crate::{
    names::listed,
    neighbor::Holder,
    plan::{Plan, Refusal},
    survey::{Local, Response, Survey, quorum},
};

/// Added to the highest known revision if the clock is behind it.
const REVISION_BUMP: i64 = 1_000_000_000;

/// Where the data comes from.
#[derive(Clone, Copy, Debug)]
pub enum Source {
    Backup {
        taken: Timestamp,
        /// Whether this machine is a master of another cluster than the backup's.
        is_foreign: bool,
    },
    ThisMaster,
    /// An interrupted restore has built the new store already. The other masters may have returned since, so it has the
    /// preconditions of [`Self::ThisMaster`].
    Staged,
}

#[derive(Debug)]
pub struct Observation {
    pub source: Source,
    /// `None` on a machine that is no master.
    pub survey: Option<Survey>,
    /// The other host that answers for the virtual IP.
    pub holder: Option<Holder>,
    pub with_node: bool,
    pub now: Timestamp,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    StopMaster,
    ExportStore,
    BuildStore { revision: i64 },
    ReplaceStore,
    StartMaster,
    ForgetOldMasters,
    StartNode,
}

/// # Errors
/// The old cluster may be alive, or a better source exists.
pub fn plan(seen: &Observation, force: bool) -> Result<Plan<Step>, Refusal> {
    let highest = seen.survey.as_ref().map_or(0, Survey::highest_revision);
    let build = Step::BuildStore { revision: first_revision(highest, seen.now) };
    let mut plan = Plan::of([]);

    match (seen.source, &seen.survey) {
        (Source::ThisMaster, None | Some(Survey { local: Local::NoData, .. })) => {
            return Err(Refusal::new("this machine has no master's data", "restore a backup instead"));
        }
        (Source::ThisMaster | Source::Staged, survey) => {
            let is_staged = matches!(seen.source, Source::Staged);
            if let Some(survey) = survey {
                let remedy = if is_staged {
                    "run `xebec restore --abandon` to return to the old store"
                } else {
                    "start this master, and remove lost ones with `xebec member remove`"
                };
                plan.require(no_other_serves(survey, remedy), force)?;
                plan.require(is_best_survivor(survey), force)?;
            }
            plan.require(
                Holder::require_none(seen.holder, "the other masters may be serving; stop them first"),
                force,
            )?;

            if survey.as_ref().is_some_and(|survey| survey.members().len() > 1) {
                plan.warnings.push("writes that never reached this master are lost".into());
                plan.warnings.push("masters that are only cut off go on as a separate cluster; keep them off".into());
            }
            plan.steps.push(Step::StopMaster);
            if !is_staged {
                plan.steps.extend([Step::ExportStore, build]);
            }
        }
        (Source::Backup { taken, is_foreign }, survey) => {
            if is_foreign {
                let refusal =
                    Refusal::new("the backup is of another cluster than this master", "choose another backup");
                plan.require(Err(refusal), force)?;
            }

            if let Some(survey) = survey {
                plan.require(
                    no_other_serves(survey, "run `systemctl stop xebec-master` on the other masters first"),
                    force,
                )?;
                plan.require(others_are_a_minority(survey), force)?;
            }
            let remedy = "stop the old masters first, or to test the backup beside them, pass --without-virtual-ip";
            plan.require(Holder::require_none(seen.holder, remedy), force)?;

            plan.warnings.push(format!("writes after {taken:.0} are lost"));
            // Built first: a backup that turns out to be corrupt must not cost a running master.
            plan.steps.push(build);
            if survey.is_some() {
                plan.steps.push(Step::StopMaster);
            }
        }
    }

    plan.steps.extend([Step::ReplaceStore, Step::StartMaster, Step::ForgetOldMasters]);
    if seen.with_node {
        plan.steps.push(Step::StartNode);
    }
    Ok(plan)
}

/// The time in microseconds. No store makes a million revisions a second, so this is above every revision of the lost cluster
/// and of earlier restores, from whichever backups and on whichever machines they were made.
pub(super) fn first_revision(highest_known: i64, now: Timestamp) -> i64 {
    if now.as_microsecond() > highest_known { now.as_microsecond() } else { highest_known + REVISION_BUMP }
}

fn no_other_serves(survey: &Survey, remedy: &str) -> Result<(), Refusal> {
    if survey.serving().is_some_and(|status| {
        status.members.iter().any(|member| member.address != survey.address && !member.is_learner)
    }) {
        return Err(
            survey.refusal("the store has a quorum, and a restore would lose writes that it acknowledged", remedy)
        );
    }

    for peer in &survey.peers {
        let name = peer.member.label();
        if peer.has_quorum() {
            let remedy = format!("join it instead: `xebec token create --role master` on {name} prints the command");
            return Err(survey.refusal(format!("{name} serves a restored cluster already"), remedy));
        }
        if matches!(peer.response, Response::Failed(_)) {
            return Err(survey.refusal(format!("{name} is running, and may have a quorum"), "run `xebec status` there"));
        }
    }
    Ok(())
}

/// The precondition on a machine that has no store with which to ask the backup's other masters. Nodes could not tell the restored cluster
/// from one that still serves, and would stop the pods that the backup lacks.
///
/// # Errors
/// An API server answers on these `masters`.
pub fn require_none_answers(masters: &[String]) -> Result<(), Refusal> {
    if masters.is_empty() {
        return Ok(());
    }
    Err(Refusal::new(
        format!("the backup's cluster may still serve: an API server answers on {}", listed(masters)),
        "if it does, replace the lost master with `xebec member remove` and `xebec join`; otherwise stop those masters first",
    ))
}

fn responding_other_voters(survey: &Survey) -> usize {
    survey.voters().filter(|member| Some(*member) != survey.own_member() && survey.status_of(member).is_some()).count()
}

fn others_are_a_minority(survey: &Survey) -> Result<(), Refusal> {
    if responding_other_voters(survey) < quorum(survey.voters().count()) {
        return Ok(());
    }
    Err(survey.refusal("a majority of the masters is running", "run `systemctl stop xebec-master` on them first"))
}

fn is_best_survivor(survey: &Survey) -> Result<(), Refusal> {
    let others = responding_other_voters(survey);
    let can_vote = !survey.local.status().is_some_and(|own| own.is_removed);
    if others > 0 && others + usize::from(can_vote) >= quorum(survey.voters().count()) {
        return Err(survey.refusal("enough masters are left for a quorum", "start this one, and see `xebec status`"));
    }

    let own_index = survey.local.status().map_or(0, |own| own.applied_index);
    let is_ahead = |member: &&_| survey.status_of(member).is_some_and(|status| status.applied_index > own_index);
    match survey.voters().find(is_ahead) {
        Some(member) => Err(survey.refusal(format!("{} has newer data", member.label()), "run the command there")),
        None => Ok(()),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::StopMaster => "stop the master",
            Self::ExportStore => "take a snapshot of this master's data",
            Self::BuildStore { revision } => {
                return write!(out, "build a store of one member, at revision {revision} or above");
            }
            Self::ReplaceStore => "move any old store aside, and install the new one with its keys and configuration",
            Self::StartMaster => "start the master",
            Self::ForgetOldMasters => "delete the old masters' records and tokens",
            Self::StartNode => "connect this machine's node, keeping its pods and volumes",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};
    use crate::testing::{address, assert_refused, survey};

    const BACKUP: Source = Source::Backup { taken: Timestamp::UNIX_EPOCH, is_foreign: false };

    fn seen(source: Source, states: &str) -> Observation {
        let now = Timestamp::from_second(5).unwrap();
        Observation { source, survey: Some(survey(states)), holder: None, with_node: false, now }
    }

    #[test]
    fn a_new_machine_makes_no_second_cluster_beside_the_backups_masters() {
        require_none_answers(&[]).unwrap();
        assert_refused(require_none_answers(&["m2".into(), "m3".into()]), "an API server answers on m2, m3");
    }

    #[test]
    fn a_master_goes_on_alone_only_if_no_quorum_is_left() {
        for (states, reason) in [
            ("down serving serving", "the store has a quorum"),
            ("corrupt serving serving", "the store has a quorum"),
            ("serving down down", "the store has a quorum"),
            ("removed serving-without-m1", "the store has a quorum"),
            ("down untrusted untrusted", "m2 is running, and may have a quorum"),
            ("down running down", "enough masters are left"),
            ("running restored down", "m2 serves a restored cluster already"),
            ("running ahead down down down", "m2 has newer data"),
        ] {
            assert_refused(plan(&seen(Source::ThisMaster, states), false), reason);
            assert!(plan(&seen(Source::ThisMaster, states), true).unwrap().warnings[0].contains(reason));
            assert_refused(plan(&seen(Source::Staged, states), false), reason);
        }

        for states in
            ["running down down", "down down down", "removed down down", "serving", "running running down down down"]
        {
            let expected = [
                StopMaster,
                ExportStore,
                BuildStore { revision: 5_000_000 },
                ReplaceStore,
                StartMaster,
                ForgetOldMasters,
            ];
            assert_eq!(plan(&seen(Source::ThisMaster, states), false).unwrap().steps, expected, "{states}");
        }
    }

    #[test]
    fn a_resumed_restore_is_refused_once_the_other_masters_have_returned() {
        for states in ["down serving serving", "empty serving serving"] {
            assert_refused(plan(&seen(Source::Staged, states), false), "xebec restore --abandon");
        }
        let holder = Some(Holder { address: address(100), mac: None });
        assert_refused(plan(&Observation { holder, ..seen(Source::Staged, "down down down") }, false), "is in use");

        // With the old store in place, and with the old store moved aside.
        for states in ["down down down", "empty down down"] {
            let steps = plan(&seen(Source::Staged, states), false).unwrap().steps;
            assert_eq!(steps, [StopMaster, ReplaceStore, StartMaster, ForgetOldMasters], "{states}");
        }
    }

    #[test]
    fn a_rollback_needs_the_other_masters_stopped_and_reads_the_backup_before_it_stops_this_one() {
        assert_refused(plan(&seen(BACKUP, "serving serving serving"), false), "systemctl stop");
        assert_refused(plan(&seen(BACKUP, "down running running"), false), "a majority of the masters is running");

        for states in ["serving", "corrupt", "empty", "running down down"] {
            assert_eq!(
                plan(&seen(BACKUP, states), false).unwrap().steps[..2],
                [BuildStore { revision: 5_000_000 }, StopMaster]
            );
        }
    }

    #[test]
    fn a_backup_of_another_cluster_and_a_live_virtual_ip_are_refused() {
        let foreign = Source::Backup { taken: Timestamp::UNIX_EPOCH, is_foreign: true };
        assert_refused(plan(&seen(foreign, "serving"), false), "another cluster");

        let holder = Some(Holder { address: address(100), mac: None });
        assert_refused(
            plan(&Observation { holder, survey: None, ..seen(BACKUP, "empty") }, false),
            "--without-virtual-ip",
        );
    }

    #[test]
    fn the_revision_rises_even_if_the_clock_is_behind() {
        let now = Timestamp::from_second(5).unwrap();
        assert_eq!(first_revision(368, now), 5_000_000);
        assert_eq!(first_revision(9_000_000, now), 1_009_000_000);
    }
}
