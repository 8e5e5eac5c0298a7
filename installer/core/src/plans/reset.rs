//! `xebec reset`.

use std::fmt;

use super::remove::{Removal, no_quorum, removal};
use crate::{
    plan::{Plan, Refusal},
    survey::{Local, Survey},
};

/// The flags that decide.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub force: bool,
    /// Whether to delete data of which no other machine has a copy.
    pub purge: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    LeaveStore(Removal),
    RemoveMasterService,
    MoveStoreAside,
    DeleteMasterData,
    RemovePods,
    MoveVolumesAside,
    DeleteNodeData,
    DeleteConfiguration,
}

/// `master` is the survey of a machine that is a master.
///
/// # Errors
/// The store may need this master.
pub fn plan(master: Option<&Survey>, is_node: bool, options: Options) -> Result<Plan<Step>, Refusal> {
    let mut plan = Plan::of([]);

    if let Some(survey) = master {
        match departure(survey) {
            Ok(removal) => plan.steps.extend(removal.map(Step::LeaveStore)),
            Err(refusal) => plan.require(Err(refusal), options.force)?,
        }
        plan.steps.push(Step::RemoveMasterService);

        // A forced reset goes on if the store rejects the removal.
        let is_replicated = survey.serving().is_some() && !is_only_voter(survey) && !options.force;
        if survey.local != Local::NoData && !is_replicated && !options.purge {
            plan.steps.push(Step::MoveStoreAside);
        }
        plan.steps.push(Step::DeleteMasterData);
    }

    if is_node {
        plan.steps.push(Step::RemovePods);
        plan.steps.extend((!options.purge).then_some(Step::MoveVolumesAside));
        plan.steps.push(Step::DeleteNodeData);
    }

    plan.steps.push(Step::DeleteConfiguration);
    Ok(plan)
}

fn is_only_voter(survey: &Survey) -> bool {
    survey.own_member().is_some_and(|own| survey.voters().eq([own]))
}

/// The removal with which this master leaves; `None` if no other master counts on it.
fn departure(survey: &Survey) -> Result<Option<Removal>, Refusal> {
    if is_only_voter(survey) {
        return Ok(None);
    }
    if survey.serving().is_some() {
        return survey.own_member().map(|own| removal(survey, own)).transpose();
    }

    let is_removed = survey.local.status().is_some_and(|own| own.is_removed);
    let is_superseded = survey.peers.iter().any(|peer| survey.is_foreign(peer) && peer.has_quorum());
    if is_removed || is_superseded || survey.local == Local::NoData { Ok(None) } else { Err(no_quorum(survey)) }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::LeaveStore(removal) => return removal.fmt(out),
            Self::RemoveMasterService => "stop the master and remove its service",
            Self::MoveStoreAside => "move the store's data aside with its keys, since it may be the last copy",
            Self::DeleteMasterData => "delete the master's data directory",
            Self::RemovePods => "stop the node, and remove its service and its pods",
            Self::MoveVolumesAside => "move local volumes aside",
            Self::DeleteNodeData => "delete the node's data directory, routes and nftables tables",
            Self::DeleteConfiguration => "delete the certificates and the configuration",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};
    use crate::testing::{assert_refused, member, survey};

    fn steps(states: &str, options: Options) -> Result<Vec<Step>, Refusal> {
        plan(Some(&survey(states)), false, options).map(|plan| plan.steps)
    }

    #[test]
    fn a_master_leaves_before_its_data_is_deleted_whether_or_not_it_runs() {
        for own in ["serving", "down", "corrupt", "empty"] {
            let leave = LeaveStore(Removal { member: member(1), through: member(2) });
            let found = steps(&format!("{own} serving serving"), Options::default()).unwrap();
            assert_eq!(found, [leave, RemoveMasterService, DeleteMasterData, DeleteConfiguration], "{own}");
        }
    }

    #[test]
    fn a_master_that_the_quorum_may_need_is_reset_only_by_force_and_keeps_its_data() {
        for states in
            ["serving serving down", "down running down", "running down down", "down untrusted untrusted", "corrupt"]
        {
            assert_refused(steps(states, Options::default()), "--force overrides");
            assert!(steps(states, Options { force: true, purge: false }).unwrap().contains(&MoveStoreAside));
        }
    }

    #[test]
    fn a_refusal_says_what_each_master_responded() {
        let expected = "asked m3 at 192.0.2.3 for its status: it is unreachable (timed out)";
        assert_refused(steps("serving serving down", Options::default()), expected);
    }

    #[test]
    fn what_may_be_the_last_copy_is_moved_aside_unless_purged() {
        for states in ["serving", "down", "removed down down", "running restored down"] {
            let kept = [RemoveMasterService, MoveStoreAside, DeleteMasterData, DeleteConfiguration];
            assert_eq!(steps(states, Options::default()).unwrap(), kept, "{states}");
            assert!(!steps(states, Options { force: false, purge: true }).unwrap().contains(&MoveStoreAside));
        }
    }

    #[test]
    fn an_interrupted_reset_goes_on() {
        for states in ["down serving-without-m1 serving-without-m1", "empty down down"] {
            assert_eq!(
                steps(states, Options::default()).unwrap(),
                [RemoveMasterService, DeleteMasterData, DeleteConfiguration]
            );
        }
    }
}
