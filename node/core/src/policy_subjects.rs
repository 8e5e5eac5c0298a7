//! The pods that a node's NetworkPolicy rules cover. Labels come from the API and addresses from the runtime, so that a
//! pod is isolated for as long as its sandbox runs, whatever has become of its object.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use k8s_openapi::{
    api::core::v1::{Container, Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::{Deserialize, Serialize};
use xebec_api::typed::network_policy::addresses;

use crate::{actual::Actual, labels, pod, static_pod};

/// The addresses of pods' sandboxes, by the pod's UID.
pub type Addresses = BTreeMap<String, Vec<IpAddr>>;

/// The pods by their UID in the runtime.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Subjects(BTreeMap<String, Subject>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Subject {
    pod: Pod,
    addresses: Vec<IpAddr>,
}

impl Subjects {
    /// Follows the node's pods in the API, and the runtime's sandboxes. Either is `None` while its source is unreachable.
    pub fn update(&mut self, pods: Option<&[&Pod]>, sandboxes: Option<&Addresses>) {
        let mut listed = BTreeSet::new();
        for pod in pods.into_iter().flatten().filter(|pod| !pod::host_network(pod)) {
            let uid = runtime_uid(pod);
            let addresses = self.0.remove(uid).map_or_else(|| addresses(pod), |known| known.addresses);
            self.0.insert(uid.to_owned(), Subject { pod: selectable_part(pod), addresses });
            listed.insert(uid);
        }

        if let Some(sandboxes) = sandboxes {
            for (uid, subject) in &mut self.0 {
                subject.addresses = sandboxes.get(uid).cloned().unwrap_or_default();
            }
        }
        if pods.is_some() {
            self.0.retain(|uid, subject| listed.contains(uid.as_str()) || !subject.addresses.is_empty());
        }
    }

    /// The input of [`crate::network_policy::render`].
    pub fn pods(&self) -> Vec<(&Pod, Vec<IpAddr>)> {
        self.0.values().map(|subject| (&subject.pod, subject.addresses.clone())).collect()
    }

    /// The addresses that the rules have for each pod.
    pub fn addresses(&self) -> Addresses {
        self.0.iter().map(|(uid, subject)| (uid.clone(), subject.addresses.clone())).collect()
    }
}

/// The addresses from which a pod can send. Containers can outlive their sandbox's own process.
pub fn live_addresses(actual: &Actual) -> Vec<IpAddr> {
    let live = actual
        .sandboxes
        .iter()
        .filter(|sandbox| sandbox.ready || actual.alive().any(|container| container.sandbox_id == sandbox.id));
    live.flat_map(|sandbox| &sandbox.ips).filter_map(|address| address.parse().ok()).collect()
}

/// A static pod runs under another UID than its mirror pod's.
fn runtime_uid(pod: &Pod) -> &str {
    // The annotation of a forged mirror pod must not replace an ordinary pod's labels.
    static_pod::mirrored_uid(pod).filter(|uid| labels::is_static_uid(uid)).unwrap_or(pod::uid(pod))
}

/// What policies read of a pod. It is saved on disk, where the environment must not be.
fn selectable_part(pod: &Pod) -> Pod {
    let containers =
        pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let containers = containers.map(|container| Container { ports: container.ports.clone(), ..Container::default() });
    Pod {
        metadata: ObjectMeta {
            namespace: pod.metadata.namespace.clone(),
            labels: pod.metadata.labels.clone(),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec { containers: containers.collect(), ..PodSpec::default() }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(phase: &str) -> Pod {
        let spec = json!({"containers": [{"name": "c", "env": [{"name": "PASSWORD", "value": "sesame"}]}]});
        let status = json!({"phase": phase, "podIPs": [{"ip": "10.244.0.2"}]});
        serde_json::from_value(
            json!({"metadata": {"uid": "u", "labels": {"app": "db"}}, "spec": spec, "status": status}),
        )
        .unwrap()
    }

    fn at(address: &str) -> Addresses {
        [("u".to_owned(), vec![address.parse().unwrap()])].into()
    }

    #[test]
    fn a_pod_is_covered_until_its_sandbox_stops() {
        let sandbox = at("10.244.0.3");
        let mut subjects = Subjects::default();
        for pods in [&[&pod("Running")][..], &[&pod("Failed")], &[]] {
            subjects.update(Some(pods), Some(&sandbox));
            assert_eq!(subjects.addresses(), sandbox);
        }

        subjects.update(Some(&[]), None);
        assert_eq!(subjects.addresses(), sandbox);
        subjects.update(Some(&[]), Some(&Addresses::new()));
        assert!(subjects.pods().is_empty());
    }

    #[test]
    fn saved_pods_have_their_labels_and_not_their_environment() {
        let mut subjects = Subjects::default();
        subjects.update(Some(&[&pod("Running")]), None);
        let saved = serde_json::to_string(&subjects).unwrap();
        assert!(!saved.contains("sesame"), "{saved}");

        let mut restored: Subjects = serde_json::from_str(&saved).unwrap();
        restored.update(None, None);
        assert_eq!(restored.addresses(), at("10.244.0.2"));
        assert_eq!(restored.pods()[0].0.metadata.labels, pod("Running").metadata.labels);
    }
}
