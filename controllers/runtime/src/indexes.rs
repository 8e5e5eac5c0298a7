//! The caches' indexes, which keep a reconcile's cost independent of the size of its namespace.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    certificates::v1::CertificateSigningRequest,
    core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, Secret, Service},
    discovery::v1::EndpointSlice,
    rbac::v1::ClusterRole,
    resource::v1::{ResourceClaim, ResourceSlice},
};
use xebec_api::typed::{enums::ClaimPhase, volume::held_by};
use xebec_cached_pod::CachedPod;
use xebec_controllers_core::{
    cloud_manager::service::ingress,
    device_taint, disruption,
    endpoint::{SERVICE_NAME, is_topology_aware},
    ephemeral_volume, job,
    later_kinds::{ClusterTrustBundle, DeviceTaintRule},
    meta::{self, Object},
    network_policy, node_load_balancer, protection,
    resource_claim::{self, reservations},
    token,
};

/// Objects by the UID of their controller; those without one by [`orphans_of`] their namespace.
pub(crate) const CONTROLLER: &str = "controller";
/// VolumeAttachments and claims by the name of their volume.
pub(crate) const VOLUME: &str = "volume";
/// Resolved NetworkPolicies by the key of their policy.
pub(crate) const POLICY: &str = "policy";
/// Pods and VolumeAttachments by node.
pub(crate) const NODE: &str = "node";
/// EndpointSlices by the key of their Service.
pub(crate) const SERVICE: &str = "service";
/// Pods by each of their labels, and Services by the first label of their selector; see [`label_keys`].
pub(crate) const LABEL: &str = "label";
/// Pods by the keys of the claims that they use, and under [`ANY_CLAIM`]. Volumes by the key of theirs, or under [`NO_CLAIM`].
pub(crate) const CLAIM: &str = "claim";
pub(crate) const ANY_CLAIM: &str = "any";
pub(crate) const NO_CLAIM: &str = "none";
/// The few Services that depend on all nodes or on each other, under [`TOPOLOGY_AWARE`] and [`LOAD_BALANCED`].
pub(crate) const FEATURE: &str = "feature";
pub(crate) const TOPOLOGY_AWARE: &str = "topology-aware";
pub(crate) const LOAD_BALANCED: &str = "load-balanced";
/// Claims that are not bound, under this same word.
pub(crate) const UNBOUND: &str = "unbound";
/// Pods by the keys of their ResourceClaims.
pub(crate) const RESOURCE_CLAIM_USER: &str = "resource-claim";
/// ResourceSlices by their pool, and ResourceClaims by the pools of their devices; see [`pool_key`].
/// DeviceTaintRules by the pool that they are limited to, or under [`ANY_POOL`].
pub(crate) const POOL: &str = "device-pool";
pub(crate) const ANY_POOL: &str = "any";
/// Terminated pods, under this same word.
pub(crate) const TERMINATED: &str = "terminated";
/// The pods of [`if_needs_own_reconcile`], under this same word.
pub(crate) const NEEDS_OWN_RECONCILE: &str = "needs-own-reconcile";
/// CertificateSigningRequests by their user.
pub(crate) const USER: &str = "user";
/// Claims and volumes by the VolumeAttributesClasses that they name.
pub(crate) const ATTRIBUTES_CLASS: &str = "attributes-class";
/// Legacy token Secrets by the key of their ServiceAccount.
pub(crate) const ACCOUNT: &str = "account";
/// ClusterRoles with an aggregation rule, under this same word.
pub(crate) const AGGREGATED: &str = "aggregated";
/// ServiceCIDRs that are being deleted, under this same word.
pub(crate) const DELETING: &str = "deleting";
/// ClusterTrustBundles by their signer.
pub(crate) const SIGNER: &str = "signer";

pub(crate) fn orphans_of(namespace: &str) -> String {
    format!("orphans/{namespace}")
}

pub(crate) fn by_controller<K: Object>(object: &K) -> Vec<String> {
    let controller = meta::controller_of(object.metadata());
    vec![controller.map_or_else(|| orphans_of(meta::namespace(object)), |controller| controller.uid.clone())]
}

/// The values of the [`LABEL`] index for these labels.
pub(crate) fn label_keys(namespace: &str, labels: Option<&BTreeMap<String, String>>) -> impl Iterator<Item = String> {
    labels.into_iter().flatten().map(move |(key, value)| [namespace, "/", key, "=", value].concat())
}

pub(crate) fn by_label(pod: &CachedPod) -> Vec<String> {
    label_keys(meta::namespace(pod), pod.metadata.labels.as_ref()).collect()
}

pub(crate) fn by_node(pod: &CachedPod) -> Vec<String> {
    if pod.is_bound() { vec![pod.node_name.clone()] } else { Vec::new() }
}

pub(crate) fn by_feature(service: &Service) -> Vec<String> {
    // The status may outlast the type, and then has to be cleared.
    let is_load_balanced = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"))
        || !ingress(service).is_empty()
        || node_load_balancer::is_relevant(service);

    let features = [is_topology_aware(service).then_some(TOPOLOGY_AWARE), is_load_balanced.then_some(LOAD_BALANCED)];
    features.into_iter().flatten().map(str::to_owned).collect()
}

pub(crate) fn by_selector(service: &Service) -> Vec<String> {
    label_keys(meta::namespace(service), service.spec.as_ref().and_then(|spec| spec.selector.as_ref()))
        .take(1)
        .collect()
}

pub(crate) fn by_service(slice: &EndpointSlice) -> Vec<String> {
    let service = meta::label(slice, SERVICE_NAME);
    service.map(|name| format!("{}/{name}", meta::namespace(slice))).into_iter().collect()
}

pub(crate) fn by_claim(pod: &CachedPod) -> Vec<String> {
    let claims = protection::claims_of(pod);
    let any = claims.first().map(|_| ANY_CLAIM.to_owned());
    claims.iter().map(|name| format!("{}/{name}", meta::namespace(pod))).chain(any).collect()
}

pub(crate) fn by_claim_ref(volume: &PersistentVolume) -> Vec<String> {
    let Some(claim) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else {
        return vec![NO_CLAIM.to_owned()];
    };
    vec![[&claim.namespace, &claim.name].map(|part| part.as_deref().unwrap_or_default()).join("/")]
}

pub(crate) fn by_held_volume(claim: &PersistentVolumeClaim) -> Vec<String> {
    held_by(claim).map(str::to_owned).into_iter().collect()
}

pub(crate) fn if_unbound(claim: &PersistentVolumeClaim) -> Vec<String> {
    if ClaimPhase::of(claim) == Some(ClaimPhase::Bound) { Vec::new() } else { vec![UNBOUND.to_owned()] }
}

pub(crate) fn by_resource_claim(pod: &CachedPod) -> Vec<String> {
    reservations::claims_of(pod).iter().map(|name| format!("{}/{name}", meta::namespace(pod))).collect()
}

/// A driver's name has no slash, so the value is unambiguous.
pub(crate) fn pool_key(driver: &str, pool: &str) -> String {
    format!("{driver}/{pool}")
}

pub(crate) fn by_pool(slice: &ResourceSlice) -> Vec<String> {
    vec![pool_key(&slice.spec.driver, &slice.spec.pool.name)]
}

pub(crate) fn by_allocated_pool(claim: &ResourceClaim) -> Vec<String> {
    device_taint::allocated(claim).iter().map(|device| pool_key(&device.driver, &device.pool)).collect()
}

/// The [`POOL`] that a rule is limited to.
pub(crate) fn pool_of(rule: &DeviceTaintRule) -> Option<String> {
    let selector = rule.spec.device_selector.as_ref()?;
    Some(pool_key(selector.driver.as_ref()?, selector.pool.as_ref()?))
}

pub(crate) fn by_selected_pool(rule: &DeviceTaintRule) -> Vec<String> {
    vec![pool_of(rule).unwrap_or_else(|| ANY_POOL.to_owned())]
}

pub(crate) fn if_terminated(pod: &CachedPod) -> Vec<String> {
    pod.is_terminated().then(|| TERMINATED.to_owned()).into_iter().collect()
}

pub(crate) fn by_user(request: &CertificateSigningRequest) -> Vec<String> {
    request.spec.username.iter().cloned().collect()
}

/// Picks the few pods that the controllers of ephemeral volumes, ResourceClaims, Job tracking, stale disruptions and pod
/// garbage act on. A new leader would otherwise reconcile all pods in each of them.
pub(crate) fn if_needs_own_reconcile(pod: &CachedPod) -> Vec<String> {
    let is_picked = ephemeral_volume::has_any(pod)
        || resource_claim::has_own_claims(pod)
        || job::is_tracked(pod)
        || disruption::is_target(pod)
        || meta::is_deleting(pod);
    if is_picked { vec![NEEDS_OWN_RECONCILE.to_owned()] } else { Vec::new() }
}

pub(crate) fn by_policy(resolved: &ConfigMap) -> Vec<String> {
    meta::annotation(resolved, network_policy::SOURCE).map(str::to_owned).into_iter().collect()
}

pub(crate) fn by_account(secret: &Secret) -> Vec<String> {
    if secret.type_.as_deref() != Some(token::SERVICE_ACCOUNT) {
        return Vec::new();
    }
    token::account_name(secret).map(|name| format!("{}/{name}", meta::namespace(secret))).into_iter().collect()
}

pub(crate) fn if_aggregated(role: &ClusterRole) -> Vec<String> {
    if role.aggregation_rule.is_some() { vec![AGGREGATED.to_owned()] } else { Vec::new() }
}

pub(crate) fn if_deleting<K: Object>(object: &K) -> Vec<String> {
    if meta::is_deleting(object) { vec![DELETING.to_owned()] } else { Vec::new() }
}

pub(crate) fn by_signer(bundle: &ClusterTrustBundle) -> Vec<String> {
    bundle.spec.signer_name.iter().cloned().collect()
}
