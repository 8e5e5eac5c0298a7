//! What a machine runs.

use serde::{Deserialize, Serialize};

/// The role of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Store, API server, scheduler, controllers.
    Master,
    /// Containers.
    Worker,
}

impl Role {
    /// The name of the host's process.
    pub fn component(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Worker => "node",
        }
    }
}
