//! The error with which the agent ends.

use xebec_client::{ConnectError, balancer::BalancerError};

use crate::bootstrap::BootstrapError;

/// Why the node agent ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag cannot be used as given.
    #[error("--{flag}: {reason}")]
    Flag {
        /// The flag, without dashes.
        flag: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The API server cannot be spoken to.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The balancer cannot run.
    #[error("balancer: {0}")]
    Balancer(#[from] BalancerError),
    /// The node got no identity.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// Certificates on disk cannot be used.
    #[error(transparent)]
    Pki(#[from] xebec_pki::Error),
    /// A part of the agent ended by itself, which is a defect.
    #[error("{0}")]
    Defect(String),
    /// A directory cannot be made, a file not written, a port not listened on.
    #[error("{what}: {source}")]
    Io {
        /// What.
        what: String,
        /// Why.
        #[source]
        source: std::io::Error,
    },
}

impl Error {
    pub(crate) fn flag(flag: &'static str, reason: impl ToString) -> Self {
        Self::Flag { flag, reason: reason.to_string() }
    }

    pub(crate) fn io(what: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { what: what.into(), source }
    }
}
