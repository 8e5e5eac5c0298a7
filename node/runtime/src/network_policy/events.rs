//! Tells the authors of NetworkPolicies that this node has failed to apply its rules.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, Pod};
use xebec_client::{Cache, EventType, Recorder};

/// The annotation in which the controller names a ConfigMap's policy.
const SOURCE: &str = "xebec.io/network-policy";

/// The NetworkPolicy that a ConfigMap was resolved from. The ConfigMap's name is its UID.
pub(super) fn source_of(map: &ConfigMap) -> Option<ObjectReference> {
    let (namespace, name) = map.metadata.annotations.as_ref()?.get(SOURCE)?.split_once('/')?;
    Some(ObjectReference {
        api_version: Some("networking.k8s.io/v1".to_owned()),
        kind: Some("NetworkPolicy".to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
        uid: map.metadata.name.clone(),
        ..ObjectReference::default()
    })
}

/// The UIDs of the policies that have had their Event since the rules were last applied.
#[derive(Default)]
pub(super) struct Reported(BTreeSet<String>);

impl Reported {
    /// Reports to those of the `policies` whose namespace has pods on this node.
    pub(super) fn report<'a>(
        &mut self,
        recorder: &Recorder,
        policies: impl Iterator<Item = &'a ObjectReference>,
        pods: &Cache<Pod>,
    ) {
        for policy in policies {
            let pods = pods.namespace(policy.namespace.as_deref().unwrap_or_default());
            let Some(node) = pods.iter().find_map(|pod| pod.spec.as_ref()?.node_name.as_deref()) else { continue };

            if self.0.insert(policy.uid.clone().unwrap_or_default()) {
                // Without the error, which may quote the rules of other namespaces.
                let message =
                    format!("the node {node} failed to apply its rules, and keeps the earlier ones; see its log");
                recorder.event_on(policy.clone(), EventType::Warning, "NetworkPolicyNotInForce", message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{from_value, json};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::fake_api::FakeApi;

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_reported_once_to_the_policies_of_this_nodes_pods() {
        let (api, client) = FakeApi::start();
        let recorder = Recorder::start(client, "kubelet", "n", CancellationToken::new());
        let pod = json!({"metadata": {"namespace": "here", "name": "p"}, "spec": {"nodeName": "n", "containers": []}});
        let pods = Cache::fixed([from_value::<Pod>(pod).unwrap()]);
        let policies = ["here/deny", "elsewhere/deny"].map(|source| {
            let map = json!({"metadata": {"name": source, "annotations": {SOURCE: source}}});
            source_of(&from_value(map).unwrap()).unwrap()
        });

        let mut reported = Reported::default();
        reported.report(&recorder, policies.iter(), &pods);
        reported.report(&recorder, policies.iter(), &pods);
        tokio::time::timeout(Duration::from_secs(1), std::future::pending::<()>()).await.unwrap_err();

        let api = api.lock();
        let involved: Vec<_> = api.writes.iter().map(|event| &event["involvedObject"]["namespace"]).collect();
        assert_eq!(involved, ["here"]);
    }
}
