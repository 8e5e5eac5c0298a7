//! The mounts and block devices of a container.

use std::{collections::BTreeMap, fs, io, os::unix::fs::PermissionsExt as _, path::Path};

use k8s_openapi::api::core::v1::{VolumeDevice, VolumeMount};
use xebec_node_core::{byte_budget::ByteBudget, env, pod, resolv};
use xebec_proto::cri;

use super::{ConfigError, ContainerInputs, container::message_path};
use crate::volumes::sub_path;

const HOSTS: &str = "/etc/hosts";

/// `known` is the container's environment.
pub(super) fn add_all(
    container: &mut cri::ContainerConfig,
    inputs: &ContainerInputs,
    known: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    let ContainerInputs { kubelet, pod, spec, .. } = inputs;
    let mounts = &mut container.mounts;
    for (index, wanted) in spec.volume_mounts.iter().flatten().enumerate() {
        let sub_path = expand_sub_path(wanted, known)?;
        if let Some(image) = inputs.volume_images.get(&wanted.name) {
            mounts.push(image_mount(inputs, wanted, image, sub_path)?);
        } else {
            mounts.push(volume_mount(inputs, index, wanted, &sub_path)?);
        }
    }

    // The container may write its termination message as any user.
    let uid = pod::uid(pod);
    for (target, file, text, mode) in [
        (HOSTS, kubelet.pod_dir(uid).join("etc-hosts"), hosts(inputs)?, 0o644),
        (message_path(spec), kubelet.termination_file(uid, &spec.name, inputs.restart_count), String::new(), 0o666),
    ] {
        let container_path = absolute(target);
        if mounts.iter().all(|mount| mount.container_path != container_path) {
            let host_path = file.display().to_string();
            write_in_place(&file, &text, mode).map_err(|error| ConfigError(format!("{host_path}: {error}")))?;
            mounts.push(cri::Mount {
                container_path,
                host_path,
                selinux_relabel: kubelet.settings.security.selinux,
                ..Default::default()
            });
        }
    }

    container.devices =
        spec.volume_devices.iter().flatten().map(|wanted| device(inputs, wanted)).collect::<Result<_, _>>()?;
    Ok(())
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn expand_sub_path(wanted: &VolumeMount, known: &BTreeMap<String, String>) -> Result<String, ConfigError> {
    let Some(expression) = wanted.sub_path_expr.as_deref().filter(|expression| !expression.is_empty()) else {
        return Ok(wanted.sub_path.clone().unwrap_or_default());
    };
    let missing = Vec::from_iter(env::missing_variables(expression, known));
    if !missing.is_empty() {
        return Err(ConfigError(format!("missing value for {}", missing.join(", "))));
    }
    env::expand(expression, known, &mut ByteBudget::new(nix::libc::PATH_MAX as usize))
        .map_err(|error| ConfigError(format!("subPathExpr: {error}")))
}

fn image_mount(
    inputs: &ContainerInputs,
    wanted: &VolumeMount,
    image: &cri::ImageSpec,
    sub_path: String,
) -> Result<cri::Mount, ConfigError> {
    if !inputs.features.image_volumes {
        Err(ConfigError::new("image volumes need containerd 2.1 or CRI-O 1.31"))
    } else if !inputs.features.image_sub_paths && !sub_path.is_empty() {
        Err(ConfigError::new("a subPath of an image volume needs containerd 2.2 or CRI-O 1.33"))
    } else if sub_path.starts_with('/') || sub_path.split('/').any(|part| part == "..") {
        Err(ConfigError(format!("subPath {sub_path:?} leads out of the volume")))
    } else {
        Ok(cri::Mount {
            container_path: absolute(&wanted.mount_path),
            readonly: true,
            image: Some(image.clone()),
            image_sub_path: sub_path,
            ..Default::default()
        })
    }
}

fn volume_mount(
    inputs: &ContainerInputs,
    index: usize,
    wanted: &VolumeMount,
    part: &str,
) -> Result<cri::Mount, ConfigError> {
    let name = &wanted.name;
    let container = &inputs.spec.name;
    let volume = inputs
        .volumes
        .get(name)
        .ok_or_else(|| ConfigError(format!("cannot find volume {name:?} to mount into container {container:?}")))?;

    let mut host_path = volume.mounted.path.clone();
    if !part.is_empty() {
        host_path = inputs.kubelet.sub_path_target(pod::uid(&inputs.pod), &volume.dir_name, container, index);
        sub_path::pin(&volume.mounted.path, part, &host_path)
            .map_err(|error| ConfigError(format!("failed to prepare subPath {part:?} of volume {name:?}: {error}")))?;
    }

    let propagation = match wanted.mount_propagation.as_deref() {
        Some("HostToContainer") => cri::MountPropagation::PropagationHostToContainer,
        Some("Bidirectional") => cri::MountPropagation::PropagationBidirectional,
        _ => cri::MountPropagation::PropagationPrivate,
    };
    Ok(cri::Mount {
        container_path: absolute(&wanted.mount_path),
        host_path: host_path.display().to_string(),
        readonly: volume.mounted.read_only || wanted.read_only == Some(true),
        recursive_read_only: inputs.handler.is_recursive_read_only(wanted),
        selinux_relabel: volume.takes_label,
        propagation: propagation as i32,
        ..Default::default()
    })
}

fn device(inputs: &ContainerInputs, wanted: &VolumeDevice) -> Result<cri::Device, ConfigError> {
    let Some(volume) =
        inputs.volumes.get(&wanted.name).map(|volume| &volume.mounted).filter(|volume| !volume.path.is_dir())
    else {
        return Err(ConfigError(format!(
            "volume {:?} is no block device; its claim needs volumeMode: Block",
            wanted.name
        )));
    };
    Ok(cri::Device {
        container_path: wanted.device_path.clone(),
        host_path: volume.path.display().to_string(),
        permissions: if volume.read_only { "r" } else { "mrw" }.to_owned(),
    })
}

fn hosts(ContainerInputs { kubelet, pod, pod_ips, .. }: &ContainerInputs) -> Result<String, ConfigError> {
    let aliases = pod::spec(pod).host_aliases.as_deref().unwrap_or_default();
    if pod::host_network(pod) {
        let of_host = fs::read(HOSTS).map_err(|error| ConfigError(format!("{HOSTS}: {error}")))?;
        return Ok(resolv::hosts_on_host_network(&String::from_utf8_lossy(&of_host), aliases));
    }
    let (name, full) = resolv::host_name(pod, &kubelet.settings.cluster_domain);
    Ok(resolv::hosts(pod_ips, &name, full.as_deref(), aliases))
}

/// Other containers of the pod may have this very file mounted, and must not see it empty for a moment without need.
fn write_in_place(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let is_same =
        fs::metadata(path).is_ok_and(|found| found.len() == text.len() as u64) && fs::read(path)? == text.as_bytes();
    if !is_same {
        fs::write(path, text)?;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}
