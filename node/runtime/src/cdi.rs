//! Injects CDI devices for a runtime that would ignore them, such as containerd 1.6.

use std::{fs, io, mem, path::Path};

use xebec_node_core::cdi::{self, CdiError, Edits, Spec};
use xebec_proto::cri;

/// Where drivers put their specs, by rising precedence.
pub(crate) const SPEC_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Replaces a container's CDI devices by their edits.
pub(crate) fn inject(config: &mut cri::ContainerConfig, dirs: &[&str]) -> Result<(), CdiError> {
    let specs: Vec<Spec> = dirs.iter().flat_map(|dir| read_specs(dir)).collect();
    let ids: Vec<String> = mem::take(&mut config.cdi_devices).into_iter().map(|device| device.name).collect();
    for edits in cdi::edits(&specs, &ids)? {
        apply(edits, config);
    }
    Ok(())
}

/// One vendor's broken file must not keep another's devices from their containers.
fn read_specs(dir: &str) -> Vec<Spec> {
    let mut paths: Vec<_> = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml"));
    paths.sort();

    let mut specs = Vec::new();
    for path in paths {
        match read_spec(&path) {
            Ok(spec) => specs.push(spec),
            Err(error) => tracing::warn!(file = %path.display(), %error, "failed to read a CDI spec"),
        }
    }
    specs
}

fn read_spec(path: &Path) -> io::Result<Spec> {
    let document = xebec_yaml::read(&fs::read(path)?).map_err(io::Error::other)?;
    Ok(serde_json::from_value(document.value)?)
}

fn apply(edits: &Edits, config: &mut cri::ContainerConfig) {
    for variable in &edits.env {
        let (key, value) = variable.split_once('=').unwrap_or((variable, ""));
        config.envs.retain(|old| old.key != key);
        config.envs.push(cri::KeyValue { key: key.into(), value: value.to_owned().into() });
    }

    for node in &edits.device_nodes {
        config.devices.retain(|old| old.container_path != node.path);
        config.devices.push(cri::Device {
            container_path: node.path.clone(),
            host_path: node.host_path.as_ref().unwrap_or(&node.path).clone(),
            permissions: node.permissions.as_deref().unwrap_or("rwm").into(),
        });
    }

    for mount in &edits.mounts {
        config.mounts.retain(|old| old.container_path != mount.container_path);
        config.mounts.push(cri::Mount {
            container_path: mount.container_path.clone(),
            host_path: mount.host_path.clone(),
            readonly: mount.options.iter().any(|option| option == "ro"),
            ..Default::default()
        });
    }

    // CDI never adds root's group.
    let groups = edits.additional_gids.iter().copied().filter(|gid| *gid != 0).map(i64::from);
    config.linux.get_or_insert_default().security_context.get_or_insert_default().supplemental_groups.extend(groups);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_becomes_variables_nodes_mounts_and_groups() {
        let dir = tempfile::tempdir().unwrap();
        let spec =
            "{kind: a.test/gpu, devices: [{name: x, containerEdits: {env: [A=b=c], deviceNodes: [{path: /dev/x}],
            mounts: [{hostPath: /lib, containerPath: /l, options: [bind, ro]}], additionalGids: [0, 44]}}]}";
        fs::write(dir.path().join("gpu.yaml"), spec).unwrap();
        fs::write(dir.path().join("broken.json"), "{").unwrap();

        let cdi_devices = vec![cri::CdiDevice { name: "a.test/gpu=x".into() }];
        let mut config = cri::ContainerConfig { cdi_devices, ..Default::default() };
        inject(&mut config, &[dir.path().to_str().unwrap()]).unwrap();

        assert_eq!(config.envs, [cri::KeyValue { key: "A".into(), value: "b=c".into() }]);
        assert_eq!(config.devices[0].host_path, "/dev/x");
        assert!(config.mounts[0].readonly && config.cdi_devices.is_empty());
        assert_eq!(config.linux.unwrap().security_context.unwrap().supplemental_groups, [44]);
    }
}
