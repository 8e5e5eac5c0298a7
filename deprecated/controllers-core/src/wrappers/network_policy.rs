//! Resolves a NetworkPolicy's peers to addresses.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Pod, Service},
    networking::v1::NetworkPolicy,
};

use crate::wrappers::conversion::cached_all;
use live::Action;
pub use live::network_policy::{SOURCE, selects_namespaces};

/// The pods of a namespace that have all of some labels.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub type PodsWith<'a> = &'a dyn Fn(&str, Option<&BTreeMap<String, String>>) -> Vec<Arc<Pod>>;

/// What peers are looked up in.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub struct Cluster<'a> {
    /// All namespaces.
    pub namespaces: Vec<Arc<Namespace>>,
    /// Finds pods.
    pub pods_with: PodsWith<'a>,
    /// The Service `kube-system/kube-dns`.
    pub dns: Option<Arc<Service>>,
}

/// Brings the ConfigMaps that name a policy in line with it.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(policy: Option<&NetworkPolicy>, existing: &[Arc<ConfigMap>], cluster: &Cluster<'_>) -> Vec<Action> {
    let complete = live::network_policy::Cluster {
        namespaces: cluster.namespaces.clone(),
        pods_with: &|namespace, labels| cached_all(&(cluster.pods_with)(namespace, labels)),
        dns: cluster.dns.clone(),
    };
    live::network_policy::reconcile(policy, existing, &complete)
}
