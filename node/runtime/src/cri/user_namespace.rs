//! A pod's user namespace (KEP-127) in CRI configurations.
//!
//! The fields are absent for the host's namespace: containerd compares a container's with its sandbox's, which may have been
//! created without them.

use xebec_node_core::user_namespace::IDS_PER_POD;
use xebec_proto::cri;

/// Gives a sandbox a user namespace whose root is `first_host_id` on the host.
pub fn assign(sandbox: &mut cri::PodSandboxConfig, first_host_id: u32) {
    let ids = vec![cri::IdMapping { host_id: first_host_id, container_id: 0, length: IDS_PER_POD }];
    let namespace = cri::UserNamespace { mode: cri::NamespaceMode::Pod as i32, uids: ids.clone(), gids: ids };

    let context = sandbox.linux.get_or_insert_default().security_context.get_or_insert_default();
    context.namespace_options.get_or_insert_default().userns_options = Some(namespace);
}

/// The sandbox's user namespace, unless that is the host's.
pub fn of(sandbox: &cri::PodSandboxConfig) -> Option<&cri::UserNamespace> {
    sandbox.linux.as_ref()?.security_context.as_ref()?.namespace_options.as_ref()?.userns_options.as_ref()
}

/// Puts a container into its sandbox's user namespace, and maps the IDs of the mounts that it has by now.
pub fn join(container: &mut cri::ContainerConfig, sandbox: &cri::PodSandboxConfig) {
    let Some(namespace) = of(sandbox) else { return };
    for mount in &mut container.mounts {
        mount.uid_mappings.clone_from(&namespace.uids);
        mount.gid_mappings.clone_from(&namespace.gids);
    }

    let context = container.linux.get_or_insert_default().security_context.get_or_insert_default();
    context.namespace_options.get_or_insert_default().userns_options = Some(namespace.clone());
}
