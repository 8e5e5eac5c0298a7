//! What the Nodes say: whether they are ready, and what their agents' self-checks have found.

use std::collections::BTreeMap;

use anyhow::Result;
use futures::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_client::cache::LIST_PAGE_OBJECTS;
use xebec_installer_core::{
    health::{
        Finding, LINES_MAX,
        network::{self, Agent, Failure, Part},
    },
    node_health::{self, PressedNode, UnreadyNode},
};
use xebec_node_core::self_check;

use crate::pages;

/// More than an agent reports. The annotation is whatever the node has written.
const FAILURES_MAX: usize = 16;
/// Time in which a node that joins gets its pod range, and its runtime reads the CNI configuration.
const JOIN_MAX: SignedDuration = SignedDuration::from_secs(30);

pub(super) struct Nodes {
    pub findings: Vec<Finding>,
    /// By node.
    pub agents: BTreeMap<String, Agent>,
}

pub(super) async fn read(client: &Client) -> Result<Nodes> {
    let mut total = 0;
    let mut unready_nodes = Vec::new();
    let mut pressed_nodes = Vec::new();
    let mut agents = BTreeMap::new();

    // In pages, since a master's supervisor does this too, and keeps little of each Node.
    let mut params = ListParams::default().limit(LIST_PAGE_OBJECTS);
    loop {
        let page = Api::<Node>::all(client.clone()).list(&params).await?;
        total += page.items.len();
        unready_nodes.extend(page.iter().filter_map(|node| unready(node, Timestamp::now())));
        pressed_nodes.extend(page.iter().filter_map(pressed));
        agents.extend(page.iter().filter_map(|node| Some((node.name_any(), agent(node)?))));

        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            break;
        }
    }

    let silent = unready_nodes.iter_mut().take(LINES_MAX).filter(|node| node.message.is_none());
    try_join_all(silent.map(|node| add_stateful_pods(client, node))).await?;

    let of_network = network::findings(&agents, Timestamp::now());
    let findings = [node_health::findings(total, &unready_nodes), node_health::of_pressure(&pressed_nodes), of_network];
    Ok(Nodes { findings: findings.concat(), agents })
}

fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|condition| NodeConditionType::Ready.is(&condition.type_))
}

/// `None` for a node that is not ready, whose report may be old, and for one that publishes none.
fn agent(node: &Node) -> Option<Agent> {
    let ready = ready_condition(node).filter(|ready| ConditionStatus::True.is(&ready.status))?;
    let report: self_check::Report = serde_json::from_str(node.annotations().get(self_check::ANNOTATION)?).ok()?;

    let failure = |self_check::Failure { part, since, error }| {
        let part = match part {
            self_check::Part::ServiceRules => Part::ServiceRules,
            self_check::Part::NetworkPolicies => Part::NetworkPolicies,
            self_check::Part::Dns => Part::Dns,
            self_check::Part::Forwarding => Part::Forwarding,
            self_check::Part::Firewall => Part::Firewall,
            self_check::Part::PodRoutes => Part::PodRoutes,
            self_check::Part::Peer(name) => Part::Peer(name),
            self_check::Part::LargePackets(name) => Part::LargePackets(name),
            self_check::Part::ApiServer(address) => Part::ApiServer(address),
        };
        Failure { part, since, error }
    };
    Some(Agent {
        ready_since: ready.last_transition_time.as_ref().map(|time| time.0),
        responds_to_probes: report.responds_to_probes,
        failures: report.failures.into_iter().take(FAILURES_MAX).map(failure).collect(),
    })
}

/// A Node without the condition has just been created, and gets it within a minute.
fn unready(node: &Node, now: Timestamp) -> Option<UnreadyNode> {
    let ready = ready_condition(node)?;
    if ConditionStatus::True.is(&ready.status) {
        return None;
    }

    let is_new =
        node.metadata.creation_timestamp.as_ref().is_some_and(|time| now.duration_since(time.0).abs() < JOIN_MAX);
    if is_new && ConditionStatus::False.is(&ready.status) {
        return None;
    }

    Some(UnreadyNode {
        name: node.name_any(),
        since: ready.last_transition_time.as_ref().map(|time| time.0),
        message: ConditionStatus::False.is(&ready.status).then(|| ready.message.clone().unwrap_or_default()),
        stateful_pods: Vec::new(),
    })
}

fn pressed(node: &Node) -> Option<PressedNode> {
    use NodeConditionType::{DiskPressure, MemoryPressure, PIDPressure};

    ready_condition(node).filter(|ready| ConditionStatus::True.is(&ready.status))?;
    let pressure = node.status.as_ref()?.conditions.iter().flatten().find(|condition| {
        ConditionStatus::True.is(&condition.status)
            && [DiskPressure, MemoryPressure, PIDPressure].iter().any(|kind| kind.is(&condition.type_))
    })?;

    let since = pressure.last_transition_time.as_ref().map(|time| time.0);
    Some(PressedNode { name: node.name_any(), condition: pressure.type_.clone(), since })
}

async fn add_stateful_pods(client: &Client, node: &mut UnreadyNode) -> Result<()> {
    let selector = format!("spec.nodeName={},status.phase!=Succeeded,status.phase!=Failed", node.name);
    let if_stateful =
        |pod: Pod| is_stateful(&pod).then(|| format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any()));
    node.stateful_pods =
        pages::list(Api::<Pod>::all(client.clone()), ListParams::default().fields(&selector), if_stateful).await?;
    Ok(())
}

/// Its successor waits for its name, or for its disk.
fn is_stateful(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    pod.owner_references().iter().any(|owner| owner.kind == "StatefulSet")
        || volumes.any(|volume| volume.persistent_volume_claim.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(ready: &str, report: Option<&str>) -> Node {
        let annotations = report.map(|report| json!({self_check::ANNOTATION: report}));
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        serde_json::from_value(json!({"metadata": {"annotations": annotations}, "status": status})).unwrap()
    }

    #[test]
    fn a_node_that_joins_has_a_moment_to_become_ready() {
        let is_named = |ready, age_seconds| {
            let mut node = node(ready, None);
            node.metadata.creation_timestamp = serde_json::from_value(json!(Timestamp::UNIX_EPOCH)).unwrap();
            unready(&node, Timestamp::from_second(age_seconds).unwrap()).is_some()
        };

        assert!(!is_named("False", 5));
        assert!(is_named("False", 31) && is_named("Unknown", 5));
    }

    #[test]
    fn pressure_counts_only_while_the_node_is_ready() {
        let with_pressure = |ready| {
            let mut node = node(ready, None);
            let pressure = serde_json::from_value(json!({"type": "DiskPressure", "status": "True"})).unwrap();
            node.status.as_mut().unwrap().conditions.as_mut().unwrap().push(pressure);
            pressed(&node)
        };

        assert_eq!(with_pressure("True").unwrap().condition, "DiskPressure");
        assert!(with_pressure("Unknown").is_none() && pressed(&node("True", None)).is_none());
    }

    #[test]
    fn only_a_ready_node_with_a_readable_report_is_evidence() {
        let report = r#"{"respondsToProbes":true,"failures":[{"part":{"peer":"n2"},"since":"2027-01-01T00:00:00Z","error":""}]}"#;

        assert_eq!(agent(&node("True", Some(report))).unwrap().failures[0].part, Part::Peer("n2".into()));
        for silent in [node("Unknown", Some(report)), node("True", None), node("True", Some("{"))] {
            assert!(agent(&silent).is_none());
        }
    }
}
