//! What releases up to 0.4.0 exported as `xebec-node`. The code is in `node/runtime/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{
    flags::{Flags, GivenFlags, run},
    kubelet::ShutdownGrace,
    runtime,
};
pub use live::{BootstrapError, DevicePlugins, Enforcer, Error, GoDuration};

pub mod cgroups {
    pub use live::cgroups::CgroupOptions;
}

pub mod credentials {
    pub use live::credentials::NodeCredentials;
}

pub mod cri {
    pub use live::cri::CriRuntime;
}

pub mod dns {
    pub use crate::wrappers::dns::{Options, Server, run};
    pub use live::dns::{Error, StubDomain};
}

pub mod hollow {
    pub use live::hollow::HollowRuntime;
}

pub mod kubelet {
    pub use crate::wrappers::kubelet::{
        HostOptions, Kubelet, LogPaths, Options, Parts, Settings, collect_images, evict_under_pressure, rotate_logs,
    };
    pub use live::kubelet::{AllocationStore, Clock, CtrImporter, ImageImporter, PodUpdate, SystemClock};
    pub use live::node_state::NodeState;
}

pub mod objects {
    pub use live::objects::{ApiObjects, NoObjects, ObjectError, ObjectSource, VolumeObjects};
}

pub mod proxy {
    pub use crate::wrappers::network::run_proxy as run;
    pub use crate::wrappers::proxy::{Error, clean_up};
}

pub mod routes {
    pub use crate::wrappers::network::run_routes as run;
    pub use live::routes::Error;
}

pub mod volumes {
    pub use live::objects::Tokens;
    pub use live::volumes::{
        HollowVolumes, HostVolumes, Mounted, Mounts, PodDirVolumes, VolumeError, VolumeRequest, Volumes,
    };
}
