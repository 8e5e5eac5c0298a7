//! What is left out of a cached spec, once for the typed form and once for protobuf.
//!
//! Three things make the specs of one template differ: the node, the host name of an indexed pod, and the random name of the token
//! volume, which also stands in every container's mounts. A DaemonSet's pod names its node in an affinity too.

use k8s_openapi::api::core::v1::{PodSpec, Volume};
use xebec_api::codec::protobuf_fields::{Filter, Member};

pub(crate) fn strip(spec: &mut PodSpec, is_bound: bool) {
    spec.security_context = None;
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        container.args = None;
        container.command = None;
        container.lifecycle = None;
        container.liveness_probe = None;
        container.readiness_probe = None;
        container.security_context = None;
        container.startup_probe = None;
        container.volume_mounts = None;
    }

    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(is_read);
    }
    spec.volumes.take_if(|volumes| volumes.is_empty());

    if is_bound && let Some(affinity) = &mut spec.affinity {
        affinity.node_affinity = None;
    }
}

fn is_read(volume: &Volume) -> bool {
    let Some(projected) = &volume.projected else { return true };
    projected.sources.iter().flatten().any(|source| source.secret.is_some())
}

/// Decides for the members of a spec, of its containers and of its affinity.
pub(crate) fn filter(member: Member<'_>, is_bound: bool) -> Filter {
    match member.name() {
        "containers" | "initContainers" | "affinity" => Filter::Descend,
        "nodeName" | "hostname" | "args" | "command" | "lifecycle" | "livenessProbe" | "readinessProbe"
        | "securityContext" | "startupProbe" | "volumeMounts" => Filter::Drop,
        "nodeAffinity" if is_bound => Filter::Drop,
        "volumes" if has(member, &["projected"]) && !has(member, &["projected", "sources", "secret"]) => Filter::Drop,
        _ => Filter::Keep,
    }
}

/// Whether anything stands at `path` below a member.
fn has(member: Member<'_>, path: &[&str]) -> bool {
    let Some((name, rest)) = path.split_first() else { return true };

    let mut is_found = false;
    let search = |inner: Member<'_>| {
        is_found |= if inner.is_inline() { has(inner, path) } else { inner.name() == *name && has(inner, rest) };
        Ok(())
    };
    member.message().and_then(|message| message.for_each(search)).is_ok() && is_found
}
