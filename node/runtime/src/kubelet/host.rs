//! What the kubelet knows of its machine, and how it divides it among pods.

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use xebec_node_core::{cpu_policy::StaticPolicy, huge_pages::PageSize, resources::Amounts, user_namespace::IdPool};

use super::AllocationStore;
use crate::dra::DynamicResources;

/// The machine's features and the policies for them; by default, none.
#[derive(Default)]
#[non_exhaustive]
pub struct HostOptions {
    /// Holds the pods' directories and the PodResources socket. Without it, pods' files are in the data directory.
    pub kubelet_dir: Option<PathBuf>,
    /// The Node's allocatable resources, where they differ from those in [`super::Settings`].
    pub allocatable: Amounts,
    /// The node's address of the other family.
    pub secondary_ip: Option<IpAddr>,
    /// What each pod was granted.
    pub allocations: AllocationStore,
    /// The CPU manager's policy, unless it is `none`.
    pub cpu_policy: Option<StaticPolicy>,
    /// The host IDs for user namespaces.
    pub id_pool: IdPool,
    /// The sizes that the kernel supports.
    pub huge_page_sizes: Vec<PageSize>,
    /// Whether cgroups are one unified hierarchy.
    pub is_cgroup_v2: bool,
    /// The swap that pods may use; `None` if the kernel cannot limit it.
    pub swap_bytes: Option<i64>,
    /// Whether a container survives the OOM kill of one of its processes.
    pub single_process_oom_kill: bool,
    /// Whether containers without a seccomp profile get the runtime's default one.
    pub seccomp_default: bool,
    /// Paths that containers do not see, beside the usual ones.
    pub masked_paths: Vec<String>,
    /// Without it, as on a hollow node, claims are not prepared.
    pub(crate) dynamic_resources: Option<Arc<DynamicResources>>,
}
