//! `xebec join --role master`: of a new machine, after an interruption, or of a master that was removed or left out of a restore.

use std::{fmt, net::IpAddr};

use super::join_node::ExistingNode;
use crate::{
    plan::{Plan, Refusal},
    survey::{Local, Member, Survey},
};

#[derive(Debug)]
pub struct Observation {
    pub name: String,
    pub address: IpAddr,
    /// The members of the cluster to join; `None` if its master does not tell them in advance.
    pub members: Option<Vec<Member>>,
    /// This machine's own store, if it is a master already.
    pub survey: Option<Survey>,
    /// Whether it has the keys of another cluster.
    pub is_foreign: bool,
    pub with_node: bool,
    pub existing_node: Option<ExistingNode>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    FetchKeys,
    StopMaster,
    MoveStoreAside,
    WriteFiles,
    AddMember,
    StartMaster,
    StartNode,
}

/// # Errors
/// The name or the address is taken, or the machine's own store is still in use.
pub fn plan(seen: &Observation, force: bool) -> Result<Plan<Step>, Refusal> {
    if seen.is_foreign {
        return Err(Refusal::new(
            "this machine belongs to another cluster",
            "check the token, or run `xebec reset` first",
        ));
    }

    let mut plan = Plan::of([]);
    if seen.with_node
        && let Some(node) = &seen.existing_node
    {
        plan.require(node.require_name_free(&[seen.address]), force)?;
    }

    if !is_member(seen) {
        if let Some(members) = &seen.members {
            unstarted_member(members, &seen.name, seen.address)?;
        }

        plan.steps.push(Step::FetchKeys);
        if let Some(survey) = &seen.survey {
            plan.require(is_unused(survey), force)?;
            plan.steps.push(Step::StopMaster);
            plan.steps.extend((survey.local != Local::NoData).then_some(Step::MoveStoreAside));
        }
        plan.steps.extend([Step::WriteFiles, Step::AddMember]);
    }

    plan.steps.push(Step::StartMaster);
    plan.steps.extend(seen.with_node.then_some(Step::StartNode));
    Ok(plan)
}

/// Whether the machine's data belongs to a member of the cluster to join. In doubt it does, and is left alone.
fn is_member(seen: &Observation) -> bool {
    let Some(survey) = &seen.survey else { return false };
    match (&survey.local, &seen.members) {
        (Local::NoData, _) => false,
        (_, None) => true,
        (Local::Unknown(_), Some(members)) => members.iter().any(|member| member.address == seen.address),
        (Local::Running(own) | Local::Stopped(own), Some(members)) => {
            members.iter().any(|member| member.id == own.member_id && member.address == seen.address)
        }
    }
}

fn is_unused(survey: &Survey) -> Result<(), Refusal> {
    if survey.local == Local::NoData || survey.serving().is_none() || survey.own_member().is_none() {
        return Ok(());
    }
    Err(survey.refusal(
        "this master is a member of a separate store that has a quorum, whose writes the cluster to join lacks",
        "if that store is to be given up, run `systemctl stop xebec-master` on its masters first",
    ))
}

/// The member that an interrupted `join` added for this machine.
///
/// # Errors
/// A member that has started has the name or the address.
pub fn unstarted_member<'a>(members: &'a [Member], name: &str, address: IpAddr) -> Result<Option<&'a Member>, Refusal> {
    let conflicts = |member: &&Member| member.name == name || (member.address == address && !member.name.is_empty());
    match members.iter().find(conflicts) {
        Some(Member { name, .. }) => Err(Refusal::new(
            format!("master {name} has this machine's name or address"),
            format!("run `xebec member remove {name}` on another master"),
        )),
        None => Ok(members.iter().find(|member| member.address == address)),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::FetchKeys => "use the token to fetch the cluster's keys and configuration",
            Self::StopMaster => "stop the master",
            Self::MoveStoreAside => "move the old store aside, since the cluster does not list its member",
            Self::WriteFiles => "write the keys, the certificates and the files that the configuration names",
            Self::AddMember => "add this master to the store",
            Self::StartMaster => "start the master",
            Self::StartNode => "start the node",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};
    use crate::testing::{address, assert_refused, member, survey};

    fn steps(own: Option<&str>, members: Vec<Member>) -> Result<Vec<Step>, Refusal> {
        let seen = Observation {
            name: "m1".into(),
            address: address(1),
            members: Some(members),
            survey: own.map(survey),
            is_foreign: false,
            with_node: false,
            existing_node: None,
        };
        plan(&seen, false).map(|plan| plan.steps)
    }

    #[test]
    fn a_join_can_be_repeated_at_any_point() {
        assert_eq!(steps(None, vec![member(2)]).unwrap(), [FetchKeys, WriteFiles, AddMember, StartMaster]);

        let added = vec![Member { name: String::new(), ..member(1) }, member(2)];
        assert_eq!(
            steps(Some("empty serving"), added).unwrap(),
            [FetchKeys, StopMaster, WriteFiles, AddMember, StartMaster]
        );
        assert_eq!(steps(Some("down running"), vec![member(1), member(2)]).unwrap(), [StartMaster]);
    }

    #[test]
    fn a_member_that_lost_its_data_must_be_removed_first() {
        assert_refused(steps(Some("empty serving"), vec![member(1), member(2)]), "`xebec member remove m1`");
    }

    #[test]
    fn a_former_master_rejoins_unless_its_own_store_still_serves() {
        for states in ["down restored down", "removed serving-without-m1", "corrupt serving-without-m1"] {
            assert!(steps(Some(states), vec![member(2)]).unwrap().contains(&MoveStoreAside), "{states}");
        }
        assert_refused(steps(Some("serving restored serving"), vec![member(2)]), "a separate store that has a quorum");
    }

    #[test]
    fn force_does_not_move_a_master_to_another_cluster() {
        let seen = Observation {
            name: "m1".into(),
            address: address(1),
            members: Some(vec![member(2)]),
            survey: Some(survey("down")),
            is_foreign: true,
            with_node: false,
            existing_node: None,
        };
        assert_refused(plan(&seen, true), "belongs to another cluster");
    }
}
