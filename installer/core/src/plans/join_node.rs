//! `xebec join` of a node.

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::plan::{Plan, Refusal};

/// The Node that has the joining machine's name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExistingNode {
    pub name: String,
    pub is_ready: bool,
    pub addresses: Vec<IpAddr>,
}

/// The certificates that the machine's node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credentials {
    None,
    Accepted,
    /// They have expired, or the cluster was restored to an earlier CA.
    Rejected,
    /// They are of a cluster with another ID; or they are rejected, and nothing that the machine has recorded names this cluster.
    Foreign,
}

#[derive(Debug)]
pub struct Observation {
    pub existing: Option<ExistingNode>,
    /// The addresses of this machine's interfaces.
    pub own_addresses: Vec<IpAddr>,
    pub credentials: Credentials,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    StopNode,
    MoveCredentialsAside,
    StartNode,
}

impl ExistingNode {
    fn is_at(&self, own_addresses: &[IpAddr]) -> bool {
        self.addresses.iter().any(|address| own_addresses.contains(address))
    }

    /// Two machines with one name would run the same pods.
    pub(super) fn require_name_free(&self, own_addresses: &[IpAddr]) -> Result<(), Refusal> {
        if !self.is_ready || self.is_at(own_addresses) {
            return Ok(());
        }

        let name = &self.name;
        let refusal = Refusal::new(
            format!("another machine is the ready Node {name}"),
            format!("pass another --name, or if that machine is gone, run `kubectl delete node {name}`"),
        );
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let place = if addresses.is_empty() { "an unknown address".to_owned() } else { addresses.join(", ") };
        Err(refusal.with_evidence(vec![format!("asked the API for Node {name}: it is ready at {place}")]))
    }
}

/// # Errors
/// The name is taken, or the machine runs another cluster's pods.
pub fn plan(seen: &Observation, force: bool) -> Result<Plan<Step>, Refusal> {
    let mut plan = Plan::of(steps(seen.credentials));
    if let Some(node) = &seen.existing {
        plan.require(node.require_name_free(&seen.own_addresses), force)?;
    }

    let is_known = seen.existing.as_ref().is_some_and(|node| node.is_at(&seen.own_addresses));
    if seen.credentials == Credentials::Foreign && !is_known {
        let reason = "this machine belongs to another cluster, whose pods it would stop";
        let evidence =
            vec!["asked the API: it is not the cluster that this node joined, and has no Node for this machine".into()];
        plan.require(
            Err(Refusal::new(reason, "check the token, or run `xebec reset` first").with_evidence(evidence)),
            force,
        )?;
    }
    Ok(plan)
}

/// A running agent is restarted, since it reads the token and the masters' addresses at its start. Its containers go on.
pub fn steps(credentials: Credentials) -> Vec<Step> {
    match credentials {
        Credentials::None | Credentials::Accepted => vec![Step::StopNode, Step::StartNode],
        Credentials::Rejected | Credentials::Foreign => {
            vec![Step::StopNode, Step::MoveCredentialsAside, Step::StartNode]
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::StopNode => "stop the node's agent if it runs; containers go on",
            Self::MoveCredentialsAside => {
                "move the node's certificates aside, since they are not valid in this cluster"
            }
            Self::StartNode => "start the node with the token",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{address, assert_refused};

    fn planned(existing: Option<(bool, u64)>, credentials: Credentials) -> Result<Plan<Step>, Refusal> {
        let existing =
            existing.map(|(is_ready, at)| ExistingNode { name: "n1".into(), is_ready, addresses: vec![address(at)] });
        plan(&Observation { existing, own_addresses: vec![address(1)], credentials }, false)
    }

    #[test]
    fn a_name_is_taken_while_its_node_is_ready_elsewhere() {
        for credentials in [Credentials::None, Credentials::Accepted] {
            assert_refused(planned(Some((true, 2)), credentials), "another machine is the ready Node n1");
            assert!(planned(Some((false, 2)), credentials).is_ok());
            assert!(planned(Some((true, 1)), credentials).is_ok());
        }
    }

    #[test]
    fn rejected_certificates_are_replaced_only_within_the_same_cluster() {
        assert!(planned(None, Credentials::Rejected).unwrap().steps.contains(&Step::MoveCredentialsAside));
        assert!(planned(Some((true, 1)), Credentials::Foreign).unwrap().steps.contains(&Step::MoveCredentialsAside));
        assert_refused(planned(None, Credentials::Foreign), "belongs to another cluster");
    }
}
