//! What releases up to 0.4.0 exported as `xebec-installer`. The code is in `installer/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use live::Role;

pub mod commands {
    pub use crate::wrappers::{CheckArgs, Command, InstallerCommand};
    pub use live::commands::Location;

    pub mod token {
        pub use live::commands::token::Token;
    }
}

pub mod failpoints {
    pub use live::failpoints::enable_from_environment;
}

pub mod kubeconfig {
    pub use live::kubeconfig::write;
}

pub mod machine {
    pub use crate::wrappers::machine::Machine;
    pub use live::machine::{
        CONFIG_DIR, Installation, MasterInstallation, NODE_BALANCER_PORT_BESIDE_MASTER, NodeInstallation,
        packaged_units,
    };

    pub mod config {
        pub use crate::wrappers::machine::{Cluster, Config};
        pub use live::machine::config::{Args, Backup, CloudProvider, FILE_NAME, LogFormat, S3};
    }
}

pub mod maintenance {
    pub use crate::wrappers::machine::Maintenance;
    pub use live::maintenance::End;
}

pub mod provision {
    pub use crate::wrappers::machine::Provisioner;
    pub use live::provision::is_installed;
}
