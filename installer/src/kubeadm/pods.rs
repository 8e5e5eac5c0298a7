//! The old cluster's pods: those that Xebec's node agent would reject, and those that are API servers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use k8s_openapi::api::core::v1::{Endpoints, PersistentVolume, Pod};
use kube::ResourceExt as _;
use xebec_api::typed::enums::PodPhase;
use xebec_node_core::{pod, unsupported};

use super::{InputError, snapshot::Snapshot};

const ENDPOINT_ANNOTATION: &str = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint";

/// Each pod that has not finished and would be rejected, with its node and the reason.
pub fn unsupported(snapshot: &Snapshot) -> Result<Vec<[String; 3]>, InputError> {
    let claims = unsupported_claims(snapshot)?;

    let mut rows = Vec::new();
    for found in snapshot.list::<Pod>("pods/") {
        let found = found?;
        let has_finished = PodPhase::of(&found).is_some_and(PodPhase::is_terminal);
        if !has_finished && let Some(reason) = reason(&found, &claims) {
            let name = format!("{}/{}", found.namespace().unwrap_or_default(), found.name_any());
            rows.push([name, pod::spec(&found).node_name.clone().unwrap_or_else(|| "-".into()), reason]);
        }
    }
    Ok(rows)
}

/// The names of volumes, by the namespace and name of their claims.
type Claims = BTreeMap<(Option<String>, Option<String>), String>;

fn unsupported_claims(snapshot: &Snapshot) -> Result<Claims, InputError> {
    let mut claims = Claims::new();
    for volume in snapshot.list::<PersistentVolume>("persistentvolumes/") {
        let volume = volume?;
        let name = volume.name_any();
        let spec = volume.spec.unwrap_or_default();

        let is_supported = spec.csi.is_some() || spec.host_path.is_some() || spec.local.is_some() || spec.nfs.is_some();
        if !is_supported && let Some(claim) = spec.claim_ref {
            claims.insert((claim.namespace, claim.name), name);
        }
    }
    Ok(claims)
}

fn reason(found: &Pod, claims: &Claims) -> Option<String> {
    let spec = pod::spec(found);
    if let Some(field) = unsupported::of_pod(found) {
        return Some(field);
    }
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        return Some("spec.os".into());
    }

    for container in spec.containers.iter().chain(pod::init_containers(found)) {
        if let Some(field) = unsupported::of_container(container) {
            return Some(format!("{field} of container {}", container.name));
        }
    }

    let mut claimed = spec.volumes.iter().flatten().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    let volume = claimed.find_map(|claim| claims.get(&(found.namespace(), Some(claim.claim_name.clone()))))?;
    Some(format!("the in-tree plugin of PersistentVolume {volume}"))
}

/// Where the old API servers listen, by their mirror pods and by the `kubernetes` Service.
pub fn api_servers(snapshot: &Snapshot) -> Result<BTreeSet<SocketAddr>, InputError> {
    let mut servers = BTreeSet::new();
    for mirror in snapshot.list::<Pod>("pods/kube-system/kube-apiserver-") {
        servers.extend(mirror?.annotations().get(ENDPOINT_ANNOTATION).and_then(|text| text.parse::<SocketAddr>().ok()));
    }

    let endpoints: Endpoints = snapshot.get("services/endpoints/default/kubernetes")?.unwrap_or_default();
    for subset in endpoints.subsets.into_iter().flatten() {
        let port = subset.ports.iter().flatten().find_map(|port| u16::try_from(port.port).ok());
        let addresses = subset.addresses.iter().flatten();
        servers.extend(addresses.filter_map(|address| Some(SocketAddr::new(address.ip.parse().ok()?, port?))));
    }
    Ok(servers)
}
