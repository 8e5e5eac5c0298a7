//! Former names of exported items.

#[deprecated(note = "moved to the crate `xebec_cluster`")]
pub mod cluster {
    pub use xebec_cluster::{
        Cluster, ClusterSpec, Command, Host, Placement, Role, State, Worker, create_token, down, join,
        kill_worker_host, start_host, up,
    };
}

#[deprecated(note = "moved to `xebec_cluster::images`")]
pub mod images {
    pub use xebec_cluster::images::*;
}

#[deprecated(note = "moved to `xebec_cluster::kubectl`")]
pub mod kubectl {
    pub use xebec_cluster::kubectl::*;
}

#[deprecated(note = "moved to `xebec_cluster::process`")]
pub mod process {
    pub use xebec_cluster::process::*;
}

#[deprecated(note = "moved to `xebec_cluster::progress`")]
pub mod progress {
    pub use xebec_cluster::progress::*;
}
