//! What releases up to 0.4.0 exported as `xebec-cluster`. The code is in `cluster/`.

#![forbid(unsafe_code)]

pub use live::{
    Cluster, ClusterSpec, Command, CommandLine, Host, Placement, State, Worker, create_token, down, install, join,
    join_routed, kill_worker_host, start_host, up,
};
pub use released_installer::{Role, commands, machine, maintenance};
pub use xebec_machine::process;

pub mod images {
    pub use live::images::{BUSYBOX_IMAGE, PAUSE_IMAGE, build};
}

pub mod kubectl {
    pub use live::kubectl::Kubectl;
}

pub mod network {
    pub use live::network::{ensure_bridge, ensure_host, ipv6, remove_bridge, remove_host};
}

pub mod progress {
    pub use live::progress::{Progress, Step};
}
