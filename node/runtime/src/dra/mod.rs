//! Dynamic resource allocation: drivers prepare a pod's claims before its sandbox starts, and unprepare them after the last pod.

mod drivers;
mod health;
mod prepare;
mod slices;
#[cfg(test)]
mod tests;

pub(crate) use prepare::DynamicResources;
pub(crate) use slices::wipe_abandoned_slices;
use xebec_node_core::resource_claims::ClaimError;

/// Why a claim was not prepared or unprepared. The pod's worker retries all of them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DraError {
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("failed to get ResourceClaim {name}: {why}", name = .0, why = xebec_client::error_text::server_message(.1))]
    Api(String, #[source] Box<kube::Error>),
    #[error("DRA driver {0} is not registered")]
    NotRegistered(String),
    #[error("{rpc} of DRA driver {driver} failed: {message}")]
    Driver { driver: String, rpc: &'static str, message: String },
    #[error("failed to save the prepared claims: {0}")]
    Checkpoint(#[from] std::io::Error),
}
