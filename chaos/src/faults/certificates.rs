//! Certificate rotation fault: renews certificates under load, and verifies what members serve afterwards.

use std::{fmt, net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result, bail};
use rand::rngs::StdRng;
use tokio::time::Instant;
use xebec_pki::{ClientTls, client_config, served_certificate};

use super::{ClusterState, FaultAction};
use crate::{
    etcd::Etcd,
    stores::{Hosts, Member, member_leaf},
};

/// Time for a member to reload its certificate files.
const NOTICE_MAX: Duration = Duration::from_secs(10);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Replaces the certificates of all members and clients, and optionally the CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    is_of_authority: bool,
}

/// Rotates the leaf certificates only.
pub(super) fn leaves(_: ClusterState, _: &mut StdRng) -> FaultAction {
    FaultAction::Rotate(Rotation { is_of_authority: false })
}

/// Rotates the CA too; when the fault ends, the old one is no longer trusted.
pub(super) fn authority(_: ClusterState, _: &mut StdRng) -> FaultAction {
    FaultAction::Rotate(Rotation { is_of_authority: true })
}

impl Rotation {
    pub(super) async fn inject(&self, hosts: &Hosts) -> Result<()> {
        let identities = hosts.identities()?;
        if self.is_of_authority {
            identities.replace_authority()?;
        }

        for member in hosts.members().iter().chain(&hosts.spare) {
            identities.issue_member(&member.host)?;
        }
        identities.renew_client()?;

        for member in running(hosts) {
            serves_its_file(member).await?;
        }
        Ok(())
    }

    pub(super) async fn heal(&self, hosts: &Hosts) -> Result<()> {
        if !self.is_of_authority {
            return Ok(());
        }
        let identities = hosts.identities()?;
        identities.forget_former_authority()?;
        for member in running(hosts) {
            serves_its_file(member).await?;
            refuses(member, &identities.former_client()).await?;
        }
        Ok(())
    }
}

fn running(hosts: &Hosts) -> impl Iterator<Item = &Member> {
    hosts.members().iter().filter(|member| member.is_running())
}

/// Waits until a member serves its current certificate on both ports.
async fn serves_its_file(member: &Member) -> Result<()> {
    let wanted = member_leaf(&member.host)?;
    let config = client_config(&member.tls)?;

    for port in &member.host.ports[1..] {
        let address = SocketAddr::from((member.host.address, *port));
        let deadline = Instant::now() + NOTICE_MAX;
        loop {
            let served = served_certificate(address, config.clone()).await;
            if served.as_ref().is_ok_and(|leaf| *leaf == wanted) {
                break;
            }

            if Instant::now() >= deadline {
                let how =
                    served.map_or_else(|error| format!("does not serve: {error}"), |_| "serves the old one".into());
                bail!("{} has a new certificate, but at {address} it {how}", member.name());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Waits until a member rejects a client certificate of the old CA.
async fn refuses(member: &Member, former: &ClientTls) -> Result<()> {
    let deadline = Instant::now() + NOTICE_MAX;
    loop {
        let stranger = Etcd::with_tls(&member.client_url(), former).context("the former certificate is gone")?;
        // Any error counts: only a successful response would be wrong.
        if stranger.status().await.is_err() {
            return Ok(());
        }

        if Instant::now() >= deadline {
            bail!("{} still accepts client certificates of the old CA", member.name());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl fmt::Display for Rotation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", if self.is_of_authority { "all certificates and the CA" } else { "all certificates" })
    }
}
