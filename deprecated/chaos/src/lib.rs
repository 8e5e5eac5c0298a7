//! What releases up to 0.4.0 exported as `xebec-chaos`. The code is in `chaos/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{cluster, images, kubectl, process, progress};
pub use xebec_machine::{preflight, shell, usage as measure};

pub mod api {
    pub use live::api::{ApiClient, Lines, Outcome};
}

pub mod etcd {
    pub use live::etcd::{
        Etcd, Failure, bytes, created_at, failure, get_op, has_value, number, prefix_end, put, put_op, signed,
        unchanged_since, unsigned,
    };
}

pub mod faults {
    pub use crate::wrappers::{Deed, FAULTS, Needs, Scene, means_here, means_of_plane};
    pub use live::faults::{
        ALL_FAULTS, Clock, ClusterState, DiskTrouble, Fault, FaultAction, Flip, Guest, Handover, LOST_NODE, Lasts,
        Limit, Link, NodeTrouble, PowerLoss, Replace, Requirement, Restore, Rolling, Rotation, find, goes_within,
        plane_capabilities, store_capabilities,
    };
}

pub mod plane {
    pub use crate::wrappers::{KINDS, Stage, World};
    pub use live::plane::{
        Choice, InformerCaches, Kind, Loops, PLANE_WORKLOADS, PlaneWorkload, Target, WATCHED_KINDS, WorkloadContext,
        end, find, measure_recovery, observe_loops, watch_all,
    };
}

pub mod run {
    pub use crate::wrappers::run::{CommandLine, Flags, run};
    pub use live::run::{Counts, DiskNames, Recorder};
}

pub mod stores {
    pub use crate::wrappers::Making;
    pub use live::stores::{Hosts, Member, Program, StoreCluster, StoreOptions};
}

pub mod workload {
    pub use live::workload::{Record, Writers};
}

pub mod workloads {
    pub use live::workloads::{Client, Pace, REQUEST_TIMEOUT, WORKLOADS, Workload, find};
}
