//! `xebec upgrade --nodes`: what the command and a node tell each other in the Node's annotations, and the plan (ADR 142).

use std::{fmt, net::IpAddr, num::NonZeroUsize};

use serde::{Deserialize, Serialize};

use crate::{
    names::listed,
    plan::{Plan, Refusal},
};

/// A [`NodeProgram`]. Only a node that allows upgrades has it.
pub const PROGRAM_ANNOTATION: &str = "xebec.io/program";
/// A [`Request`].
pub const REQUEST_ANNOTATION: &str = "xebec.io/upgrade-request";
/// On a Node from the start of its upgrade until it is healthy again. Its value is [`UNCORDON`] if the command cordoned it.
pub const UPGRADING_ANNOTATION: &str = "xebec.io/upgrading";
pub const UNCORDON: &str = "uncordon";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binary {
    /// In hex.
    pub sha256: String,
    pub architecture: String,
}

/// What a node runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeProgram {
    pub binary: Binary,
    /// Such as `1.2.3 (0123abc)`. Release 0.4 does not say.
    #[serde(default)]
    pub release: String,
    /// Random. It changes with each start and each failed request, so that no request is carried out twice.
    pub nonce: String,
    /// Why the last request failed.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The node's, when the request was made.
    pub nonce: String,
    pub sha256: String,
    /// A master that runs this binary.
    pub master: IpAddr,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    pub is_ready: bool,
    pub program: Option<NodeProgram>,
    /// Whether an earlier run has begun with it, and has not seen it healthy.
    pub is_upgrading: bool,
}

/// Nodes that are upgraded at the same time.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch(pub Vec<String>);

/// # Errors
/// A node is not ready; with `force` it is skipped. Or it has a later release than `release`; with `force` it goes back.
pub fn plan(
    nodes: &[Node],
    wanted: &Binary,
    release: &str,
    batch_size: NonZeroUsize,
    force: bool,
) -> Result<Plan<Batch>, Refusal> {
    let mut unwilling = Vec::new();
    let mut other_architecture = Vec::new();
    let mut not_ready = Vec::new();
    let mut unfinished = Vec::new();
    let mut outdated = Vec::new();
    for node in nodes {
        let group = match &node.program {
            None => &mut unwilling,
            Some(program) if program.binary.architecture != wanted.architecture => &mut other_architecture,
            Some(_) if !node.is_ready => &mut not_ready,
            Some(_) if node.is_upgrading => &mut unfinished,
            Some(program) if program.binary != *wanted => &mut outdated,
            Some(_) => continue,
        };
        group.push(node.name.clone());
    }

    // No further node is touched before those at which an earlier run has stopped are healthy.
    let batches = unfinished.chunks(batch_size.get()).chain(outdated.chunks(batch_size.get()));
    let mut plan = Plan::of(batches.map(|names| Batch(names.to_vec())));

    if !not_ready.is_empty() {
        let reason = format!("these nodes are not ready, and cannot be upgraded: {}", listed(&not_ready));
        plan.require(Err(Refusal::new(reason, "repair or delete them first")), force)?;
    }
    let is_newer = |node: &&Node| node.program.as_ref().is_some_and(|own| numbers(&own.release) > numbers(release));
    let newer: Vec<_> = nodes.iter().filter(is_newer).map(|node| &node.name).collect();
    if !newer.is_empty() {
        let reason =
            format!("these nodes have a later release than the masters, and would be downgraded: {}", listed(newer));
        plan.require(Err(Refusal::new(reason, "upgrade the masters, or leave them out with --selector")), force)?;
    }
    for (names, reason) in
        [(unwilling, "do not allow upgrades"), (other_architecture, "have another architecture than this master")]
    {
        if !names.is_empty() {
            plan.warnings.push(format!("skipped the nodes that {reason}: {}", listed(&names)));
        }
    }
    Ok(plan)
}

/// In an order in which releases compare.
fn numbers(release: &str) -> Vec<u64> {
    release.split(['.', ' ', '-']).take(3).map_while(|part| part.parse().ok()).collect()
}

impl fmt::Display for Batch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "upgrade {}, and wait until healthy", self.0.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_refused;

    /// Two at a time, with one word for each node's state.
    fn upgrade(states: &str, force: bool) -> Result<Plan<Batch>, Refusal> {
        let binary = |state: &str| Binary {
            sha256: if ["new", "unfinished"].contains(&state) { "new" } else { "old" }.into(),
            architecture: if state == "arm" { "aarch64" } else { "x86_64" }.into(),
        };
        let node = |(state, number): (&str, u32)| Node {
            name: format!("n{number}"),
            is_ready: state != "down",
            program: (state != "unwilling").then(|| NodeProgram {
                binary: binary(state),
                release: if state == "later" { "0.10.0 (abc)" } else { "" }.into(),
                ..NodeProgram::default()
            }),
            is_upgrading: state == "unfinished",
        };
        let nodes: Vec<_> = states.split(' ').zip(1..).map(node).collect();
        plan(&nodes, &binary("new"), "0.9.1", NonZeroUsize::new(2).unwrap(), force)
    }

    fn batches(plan: &Plan<Batch>) -> Vec<String> {
        plan.steps.iter().map(|batch| batch.0.join(" ")).collect()
    }

    #[test]
    fn an_unfinished_node_comes_first_and_alone() {
        assert_eq!(batches(&upgrade("old new old unfinished old", false).unwrap()), ["n4", "n1 n3", "n5"]);
    }

    #[test]
    fn nodes_that_cannot_take_the_binary_are_named_and_skipped() {
        let plan = upgrade("unwilling arm old", false).unwrap();
        assert_eq!(batches(&plan), ["n3"]);
        assert!(plan.warnings[0].ends_with("n1") && plan.warnings[1].ends_with("n2"));
    }

    #[test]
    fn a_later_release_is_replaced_only_by_force() {
        assert_refused(upgrade("old later", false), "downgraded: n2");
        assert_eq!(batches(&upgrade("old later", true).unwrap()), ["n1 n2"]);
    }

    #[test]
    fn no_node_is_upgraded_beside_one_that_is_not_ready() {
        assert_refused(upgrade("old down", false), "n2");
        assert_eq!(batches(&upgrade("old down", true).unwrap()), ["n1"]);
    }
}
