//! The virtual IP. Masters whose link has a carrier campaign for it; the leader probes it, adds it to its interface and announces it.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use anyhow::{Result, ensure};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, CacheInfo};
use rtnetlink::{AddressMessageBuilder, Handle};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use xebec_client::{Campaign, run_while_leading};
use xebec_installer_core::{neighbor::Holder, settings::VIRTUAL_IP};

use super::State;
use crate::machine::interface::{Interface, Neighbors};

/// The name of the leadership, and of its Lease in `kube-system`.
const LEADERSHIP: &str = "xebec-virtual-ip";
/// The kernel removes the address this long after its last renewal, so a killed or paused master does not keep it. As long as
/// the leadership's own lease.
const ADDRESS_LIFETIME_SECONDS: u32 = 2;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// A host that answers for longer than this is not the previous leader, whose address has expired by then.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
/// After a conflict, the other host must be silent for longer than a failover of its own cluster takes.
const QUIET_MIN: Duration = Duration::from_secs(8);
/// Two clusters can both hold the address when a partition heals. Each defends it against so many claims for each of its
/// masters, so the smaller one gives way.
const DEFENSES_PER_MASTER: usize = 3;

/// Campaigns until `stop`.
pub(super) async fn run(state: &State, stop: &CancellationToken) -> Result<()> {
    let Some(address) = state.machine.virtual_ip() else {
        stop.cancelled().await;
        return Ok(());
    };
    let (connection, netlink, _) = rtnetlink::new_connection()?;
    tokio::spawn(connection);
    let identity = state.machine.installation.name.clone();
    let campaign = Campaign { connection: state.machine.connection().await?, name: LEADERSHIP.into(), identity };
    let virtual_ip = &VirtualIp { state, netlink, address };

    while stop.run_until_cancelled(virtual_ip.wait_until_eligible()).await.is_some() {
        let resign = stop.child_token();
        let watch = async {
            while !resign.is_cancelled() && virtual_ip.check_eligible().is_ok() {
                resign.run_until_cancelled(sleep(RENEWAL_INTERVAL)).await;
            }
            resign.cancel();
        };
        tokio::join!(watch, run_while_leading(campaign.clone(), resign.clone(), |_, lost| virtual_ip.lead(lost)));
    }
    Ok(())
}

struct VirtualIp<'a> {
    state: &'a State,
    netlink: Handle,
    address: IpAddr,
}

impl VirtualIp<'_> {
    fn check_eligible(&self) -> Result<()> {
        let own = self.address.to_string();
        let is_clusters =
            self.state.cluster.borrow().settings.as_ref().is_none_or(|cluster| cluster.0.get(VIRTUAL_IP) == Some(&own));
        ensure!(is_clusters, "not all masters run with {own} yet");
        Interface::of(self.address)?.check_carrier()
    }

    async fn wait_until_eligible(&self) {
        while let Err(error) = self.check_eligible() {
            self.report(Some(format!("{error:#}")));
            sleep(RENEWAL_INTERVAL).await;
        }
        self.report(None);
    }

    fn report(&self, error: Option<String>) {
        let before = std::mem::replace(&mut self.state.report().virtual_ip_error, error.clone());
        if error.is_some() && error != before {
            tracing::warn!(address = %self.address, error, "failed to hold the virtual IP");
        }
    }

    /// One term. An error ends it, which lets another master try.
    async fn lead(&self, lost: CancellationToken) {
        if let Err(error) = self.hold(&lost).await {
            tracing::warn!(address = %self.address, error = format!("{error:#}"), "failed to hold the virtual IP");
        }
        self.report(None);
    }

    async fn hold(&self, lost: &CancellationToken) -> Result<()> {
        let interface = Interface::of(self.address)?;
        let index = interface.index();
        let neighbors = interface.listen()?;

        while let Some(probed) = lost.run_until_cancelled(self.wait_until_unused(&neighbors)).await {
            probed?;
            self.report(None);

            let renewed = lost.run_until_cancelled(self.renew_until_conflict(index, &neighbors)).await;
            let released = self.release(index).await;
            self.report(renewed.transpose()?.map(|holder| holder.to_string()));
            released?;

            // Clusters of one size may give way together, and must not come back together.
            lost.run_until_cancelled(sleep(rand::random_range(Duration::ZERO..HANDOVER_MAX))).await;
        }
        Ok(())
    }

    async fn wait_until_unused(&self, neighbors: &Neighbors) -> Result<()> {
        let started = Instant::now();
        let mut quiet_until = started;
        loop {
            match neighbors.probe().await? {
                None if Instant::now() >= quiet_until => return Ok(()),
                Some(holder) if started.elapsed() > HANDOVER_MAX => {
                    self.report(Some(holder.to_string()));
                    quiet_until = Instant::now() + QUIET_MIN;
                    sleep(RENEWAL_INTERVAL).await;
                }
                None | Some(_) => {}
            }
        }
    }

    /// Returns the host to which this master gives way.
    async fn renew_until_conflict(&self, index: u32, neighbors: &Neighbors) -> Result<Holder> {
        let mut claims = 0;
        let mut last_claim = Instant::now();

        loop {
            self.add(index).await?;
            // With every renewal: one lost announcement must not leave a neighbor with the old master's MAC.
            neighbors.announce()?;
            // A host that was given the address by hand does not announce it.
            neighbors.send_probe()?;
            sleep(RENEWAL_INTERVAL).await;

            if let Some(holder) = neighbors.take_claim()? {
                self.report(Some(holder.to_string()));
                claims += 1;
                last_claim = Instant::now();
                if claims > DEFENSES_PER_MASTER * self.state.cluster.borrow().members.len() {
                    return Ok(holder);
                }
            } else if last_claim.elapsed() > HANDOVER_MAX {
                self.report(None);
                claims = 0;
            }
        }
    }

    async fn add(&self, index: u32) -> Result<()> {
        let mut lifetime = CacheInfo::default();
        lifetime.ifa_valid = ADDRESS_LIFETIME_SECONDS;
        // An IPv6 address that is not preferred is never the source of the master's own connections, which its peers would reject.
        lifetime.ifa_preferred = if self.address.is_ipv4() { ADDRESS_LIFETIME_SECONDS } else { 0 };

        let prefix_length = if self.address.is_ipv4() { 32 } else { 128 };
        let mut request = self.netlink.address().add(index, self.address, prefix_length).replace();
        request.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetime));
        // It was probed already.
        request.message_mut().header.flags.set(AddressHeaderFlags::Nodad, self.address.is_ipv6());
        Ok(request.execute().await?)
    }

    async fn release(&self, index: u32) -> Result<()> {
        let message = match self.address {
            IpAddr::V4(address) => AddressMessageBuilder::<Ipv4Addr>::new().index(index).address(address, 32).build(),
            IpAddr::V6(address) => AddressMessageBuilder::<Ipv6Addr>::new().index(index).address(address, 128).build(),
        };
        Ok(self.netlink.address().del(message).execute().await?)
    }
}
