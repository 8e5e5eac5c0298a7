//! Makes this master the leader of the control loops. Until it is, nothing shows what its configuration does to them.
//!
//! Candidates lead in the order of their entry, and one whose lease is revoked enters again at the end. Fencing makes that safe.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use anyhow::{Result, ensure};
use futures::future::join_all;

use crate::{
    machine::{Machine, store_client::StoreClient},
    wait::retry,
};

/// Below it, a candidate's key is `ELECTION/LEASE`, and its value ends with a line that has its API server's address.
const CANDIDATES_PREFIX: &str = "/xebec.io/leadership/";
const ELECTIONS: [&str; 2] = ["kube-scheduler", "kube-controller-manager"];
/// Time for a master's control loops to enter their elections.
const ENTRY_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
struct Candidate {
    lease: i64,
    master: IpAddr,
}

impl Candidate {
    fn parse(lease: &str, value: &[u8]) -> Option<Self> {
        let server: SocketAddr = std::str::from_utf8(value).ok()?.split_once('\n')?.1.parse().ok()?;
        Some(Self { lease: u64::from_str_radix(lease, 16).ok()?.cast_signed(), master: server.ip() })
    }
}

/// An election that this master does not enter is left alone.
pub(super) async fn take_leaderships(machine: &Machine) {
    let take = async |election| {
        if let Err(error) = retry(ENTRY_MAX, async || take(machine, election).await).await {
            tracing::warn!(election, error = format!("{error:#}"), "failed to take the leadership for the trial");
        }
    };
    join_all(ELECTIONS.map(take)).await;
}

async fn take(machine: &Machine, election: &str) -> Result<()> {
    let store = StoreClient::local(machine)?;
    let mut candidates = Vec::new();
    let add = |lease: String, value: &[u8]| {
        candidates.extend(Candidate::parse(&lease, value));
        Ok(())
    };
    store.scan(&format!("{CANDIDATES_PREFIX}{election}/"), add).await?;

    let (own, others): (Vec<_>, Vec<_>) =
        candidates.into_iter().partition(|candidate| candidate.master == machine.installation.address);
    ensure!(!own.is_empty(), "this master is no candidate");
    join_all(others.iter().map(|other| store.revoke_lease(other.lease))).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_is_known_by_its_lease_and_its_api_server() {
        let parsed = Candidate::parse("ffffffffffffffff", b"m1_4f\n10.0.0.1:6443");

        assert_eq!(parsed, Some(Candidate { lease: -1, master: [10, 0, 0, 1].into() }));
        assert_eq!(Candidate::parse("1f", b"m1_4f"), None);
    }
}
