//! What the chaos runner and the comparisons need beyond the released items. It may change in any release.

pub use crate::{
    cleanup::with_cleanup,
    kubernetes_version::{INITIAL_VERSION_VARIABLE, require_version, set_initial_version},
    local_volumes::enable_local_volumes,
    node_args::set_node_args,
    node_mounts::in_node,
    spec::master,
    up::start_or_resume,
    worker::restart_agent,
};
