//! `xebec upgrade`.

use std::{collections::BTreeMap, fmt};

use crate::{
    plan::{Plan, Refusal},
    report::{Report, require_restartable},
    survey::{Member, Survey},
};

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Backup,
    /// Restart a master, and wait until it is healthy.
    Restart(Member),
    /// Masters of release 0.2 take no restart requests, but restart one at a time for a new generation of the keyring.
    RestartThroughKeyring,
}

/// `version` is the one that is installed on this machine.
///
/// # Errors
/// A master could not restart, or has another version installed.
pub fn plan(
    survey: &Survey,
    reports: &BTreeMap<String, Report>,
    version: &str,
    force: bool,
) -> Result<Plan<Step>, Refusal> {
    require_restartable(survey, reports)?;

    let mut plan = Plan::of([Step::Backup]);
    if survey.members().len() < 3 {
        plan.warnings.push("with fewer than three masters, the API is unavailable during each restart".into());
    }

    let program = |member: &Member| reports.get(&member.name).and_then(|report| report.program.as_ref());
    for member in survey.members() {
        if let Some(program) = program(member)
            && program.installed_version != version
        {
            let reason =
                format!("{} has {} installed, and this machine {version}", member.name, program.installed_version);
            plan.require(Err(Refusal::new(reason, "install the same package on every master")), force)?;
        }
    }

    if survey.members().iter().any(|member| program(member).is_none()) {
        plan.steps.push(Step::RestartThroughKeyring);
        return Ok(plan);
    }

    // After an interruption, only the rest. Without a new package all, which applies a changed configuration.
    let is_outdated = |member: &&Member| program(member).is_some_and(|program| program.is_replaced);
    let mut masters: Vec<_> = survey.members().iter().filter(is_outdated).cloned().collect();
    if masters.is_empty() {
        masters = survey.members().to_vec();
    }

    masters.sort_by_key(|member| survey.leader() == Some(member));
    plan.steps.extend(masters.into_iter().map(Step::Restart));
    Ok(plan)
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup => write!(out, "take a backup"),
            Self::Restart(member) => {
                write!(out, "restart {} into its installed package, and wait until it is healthy", member.name)
            }
            Self::RestartThroughKeyring => {
                write!(
                    out,
                    "restart the masters one at a time while all are healthy; release 0.2 chooses the order itself"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};
    use crate::{
        report::Program,
        testing::{assert_refused, member, survey},
    };

    fn steps(states: &str, programs: &[(&str, bool)]) -> Result<Vec<Step>, Refusal> {
        let reports = programs.iter().zip(1..).map(|(&(version, is_replaced), number)| {
            let program = Program { run_id: "a".into(), installed_version: version.into(), is_replaced };
            (format!("m{number}"), Report { program: Some(program), ..Report::default() })
        });
        plan(&survey(states), &reports.collect(), "2", false).map(|plan| plan.steps)
    }

    #[test]
    fn the_backup_comes_first_and_the_leader_last() {
        for is_replaced in [true, false] {
            let found = steps("serving leading serving", &[("2", is_replaced); 3]).unwrap();
            assert_eq!(found, [Backup, Restart(member(1)), Restart(member(3)), Restart(member(2))]);
        }
    }

    #[test]
    fn an_interrupted_upgrade_restarts_only_the_rest() {
        assert_eq!(steps("serving leading", &[("2", false), ("2", true)]).unwrap(), [Backup, Restart(member(2))]);
    }

    #[test]
    fn every_master_must_be_healthy_and_have_the_package() {
        assert_refused(steps("serving leading down", &[("2", true); 3]), "m3 is not healthy");
        assert_refused(steps("serving leading", &[("2", true), ("1", false)]), "m2 has 1 installed");
    }

    #[test]
    fn masters_of_the_first_release_are_restarted_through_the_keyring() {
        assert_eq!(steps("serving leading", &[("2", false)]).unwrap(), [Backup, RestartThroughKeyring]);
    }
}
