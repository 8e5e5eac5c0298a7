//! The configuration of a container.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::json;
use xebec_node_core::{
    env::expand_command,
    labels, pod, pod_level,
    runtime_features::{HandlerFeatures, RuntimeFeatures},
    validate::path_component,
};
use xebec_proto::cri;

use super::{ConfigError, limits, mounts, pod_labels, security};
use crate::{
    kubelet::{Kubelet, pod_volumes::ReadyVolumes},
    runtime::ImageInfo,
};

/// Everything a container's configuration is made from.
pub(in crate::kubelet) struct ContainerInputs {
    pub kubelet: Arc<Kubelet>,
    pub pod: Arc<Pod>,
    pub spec: Container,
    pub sandbox_id: String,
    pub restart_count: u32,
    pub environment: Vec<(String, String)>,
    pub image: ImageInfo,
    pub volumes: ReadyVolumes,
    /// The images that it mounts, by the volume's name.
    pub volume_images: BTreeMap<String, cri::ImageSpec>,
    pub pod_ips: Vec<String>,
    /// The ID of the container whose processes this one sees.
    pub target_container: Option<String>,
    pub features: RuntimeFeatures,
    pub handler: HandlerFeatures,
}

/// A container's configuration. It also creates the files and bind mounts that this names.
pub(in crate::kubelet) fn container(inputs: &ContainerInputs) -> Result<cri::ContainerConfig, ConfigError> {
    build(inputs, |container, variables| mounts::add_all(container, inputs, variables))
}

pub(in crate::kubelet) fn container_without_mounts(
    inputs: &ContainerInputs,
) -> Result<cri::ContainerConfig, ConfigError> {
    build(inputs, |_, _| Ok(()))
}

fn build(
    inputs: &ContainerInputs,
    add_mounts: impl FnOnce(&mut cri::ContainerConfig, &BTreeMap<String, String>) -> Result<(), ConfigError>,
) -> Result<cri::ContainerConfig, ConfigError> {
    let ContainerInputs { kubelet, pod, spec, restart_count, .. } = inputs;
    let known: BTreeMap<String, String> = inputs.environment.iter().cloned().collect();
    let expanded = |words: &Option<Vec<String>>| expand_command(words.as_deref(), &known).map_err(ConfigError::new);
    let variables =
        inputs.environment.iter().map(|(key, value)| cri::KeyValue { key: key.clone(), value: value.clone().into() });

    let mut container = cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: spec.name.clone(), attempt: *restart_count }),
        image: Some(cri::ImageSpec {
            image: inputs.image.id.clone(),
            user_specified_image: spec.image.clone().unwrap_or_default(),
            ..Default::default()
        }),
        command: expanded(&spec.command)?,
        args: expanded(&spec.args)?,
        working_dir: spec.working_dir.clone().unwrap_or_default(),
        envs: variables.collect(),
        labels: pod_labels(pod).into_iter().chain([(labels::CONTAINER_NAME.to_owned(), spec.name.clone())]).collect(),
        annotations: annotations(inputs),
        log_path: format!("{}/{restart_count}.log", path_component(&spec.name)),
        stdin: spec.stdin.unwrap_or(false),
        stdin_once: spec.stdin_once.unwrap_or(false),
        tty: spec.tty.unwrap_or(false),
        ..Default::default()
    };

    add_mounts(&mut container, &known)?;

    // After the mounts, as upstream: a container that fails `runAsNonRoot` still has its `subPath` directories made.
    container.linux = Some(cri::LinuxContainerConfig {
        resources: Some(limits(kubelet, pod, spec)),
        security_context: Some(security::of_container(inputs)?),
    });
    Ok(container)
}

pub(super) fn message_path(spec: &Container) -> &str {
    spec.termination_message_path.as_deref().unwrap_or("/dev/termination-log")
}

fn annotations(inputs: &ContainerInputs) -> HashMap<String, String> {
    let ContainerInputs { kubelet, pod, spec, .. } = inputs;
    let mut all = vec![
        (labels::CONTAINER_HASH, labels::container_hash(spec)),
        (labels::RESOURCES, pod_level::container_record(pod, spec)),
        (labels::RESTART_COUNT, inputs.restart_count.to_string()),
        (labels::TERMINATION_MESSAGE_PATH, message_path(spec).to_owned()),
        (labels::TERMINATION_MESSAGE_POLICY, spec.termination_message_policy.as_deref().unwrap_or("File").to_owned()),
        (labels::GRACE_PERIOD, pod::grace_seconds(pod).to_string()),
        (labels::NODE, kubelet.settings.node_name.clone()),
    ];

    if let Some(hook) = spec.lifecycle.as_ref().and_then(|hooks| hooks.pre_stop.as_ref()) {
        all.push((labels::PRE_STOP, json!(hook).to_string()));
    }
    if let Some(ports) = spec.ports.as_ref().filter(|ports| !ports.is_empty()) {
        all.push((labels::PORTS, json!(ports).to_string()));
    }
    if !inputs.volume_images.is_empty() {
        all.push((
            labels::MOUNTED_IMAGES,
            inputs.volume_images.values().map(|image| &*image.image).collect::<Vec<_>>().join(","),
        ));
    }

    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
