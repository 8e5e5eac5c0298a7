//! Pods and containers as CRI configurations.

mod container;
mod limits;
mod mounts;
mod sandbox;
mod security;

use std::collections::HashMap;

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{labels, pod};

pub(super) use self::{
    container::{ContainerInputs, container, container_without_mounts},
    limits::limits,
    sandbox::{resolver, sandbox},
};

/// Why a pod or container has no configuration, as its status or Event says it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct ConfigError(String);

impl ConfigError {
    fn new(reason: impl ToString) -> Self {
        Self(reason.to_string())
    }
}

fn pod_labels(pod: &Pod) -> HashMap<String, String> {
    let own = [
        (labels::POD_NAME, pod::name(pod)),
        (labels::POD_NAMESPACE, pod::namespace(pod)),
        (labels::POD_UID, pod::uid(pod)),
    ];
    own.into_iter().map(|(label, value)| (label.to_owned(), value.to_owned())).collect()
}
