//! The released way to remove the service proxy's tables.

use live::nftables;
use xebec_node_core::proxy::Ruleset;

/// Why the proxy cannot change the node's rules.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `nft` cannot be run.
    #[error("failed to run {command}: {source}")]
    Run {
        /// The command.
        command: &'static str,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// It ran and failed.
    #[error("{command} failed: {message}")]
    Failed {
        /// The command.
        command: &'static str,
        /// Its first line of complaint.
        message: String,
    },
    /// It did not end in time.
    #[error("{command} timed out")]
    Timeout {
        /// The command.
        command: &'static str,
    },
}

/// Removes the tables. Only on request: an agent that merely ends leaves them.
pub async fn clean_up() -> Result<(), Error> {
    nftables::apply(&Ruleset::removal()).await.map_err(|source| Error::Run { command: "nft", source })
}
