//! The virtual IP. Masters whose link has a carrier campaign for it; the leader probes it, adds it to its interface and announces it.
//!
//! A holder gives way to a successor, never to silence: without a leadership, as while the store is slow, full or without a
//! quorum, it keeps the address until another host probes or claims it. A holder whose API server hangs or is cut off does not
//! learn of its successor, and is probed too: it gives way if that server is not ready while the probes go on.
//!
//! A full store elects nobody, and its way out is through the API. So there any master takes an address that nobody announces,
//! or at which the API does not respond.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use anyhow::{Result, ensure};
use futures::future::join_all;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, CacheInfo};
use rtnetlink::{AddressMessageBuilder, Handle};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use xebec_client::{Campaign, run_while_responsive};
use xebec_installer_core::{
    neighbor::Holder,
    settings::VIRTUAL_IP,
    survey::Response,
    virtual_ip::{LIFETIME_MAX, Lifetime},
};

use super::State;
use crate::{
    machine::{
        interface::{Interface, Neighbors},
        survey,
    },
    wait::within,
};

/// The name of the leadership, and of its Lease in `kube-system`.
const LEADERSHIP: &str = "xebec-virtual-ip";
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// The kernel drops the address of a supervisor that hangs for this long.
const HANG_MAX: Duration = Duration::from_secs(2);
/// How long a probed holder waits for its API server. A successor has waited for the tolerated silence already.
const READY_MAX: Duration = Duration::from_secs(2);
/// A master that answers for longer than this is not the previous leader, which has given way by then if it runs.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
/// After a conflict, the other host must be silent for longer than a failover of its own cluster takes.
const QUIET_MIN: Duration = Duration::from_secs(8);
/// Without an announcement for between once and twice this time, a master of a full store takes the address.
const VACANCY_MIN: Duration = Duration::from_secs(3);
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
    let virtual_ip = &VirtualIp { state, netlink, address, is_elected: watch::Sender::new(false) };

    while stop.run_until_cancelled(virtual_ip.wait_until_eligible()).await.is_some() {
        let resign = stop.child_token();
        let watch = async {
            while !resign.is_cancelled() && virtual_ip.check_eligible().is_ok() {
                resign.run_until_cancelled(sleep(RENEWAL_INTERVAL)).await;
            }
            resign.cancel();
        };
        let hold = async {
            let held = virtual_ip.hold(&resign).await;
            // This also ends a leadership, which lets another master try.
            resign.cancel();
            if let Err(error) = held {
                tracing::warn!(%address, error = format!("{error:#}"), "failed to hold the virtual IP");
                stop.run_until_cancelled(sleep(RENEWAL_INTERVAL)).await;
            }
        };
        let campaign =
            run_while_responsive(campaign.clone(), HANG_MAX, resign.clone(), |_, lost| virtual_ip.lead(lost));
        tokio::join!(watch, hold, campaign);
    }
    Ok(())
}

struct VirtualIp<'a> {
    state: &'a State,
    netlink: Handle,
    address: IpAddr,
    is_elected: watch::Sender<bool>,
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

    /// One term.
    async fn lead(&self, lost: CancellationToken) {
        self.is_elected.send_replace(true);
        lost.cancelled().await;
        self.is_elected.send_replace(false);
    }

    fn is_elected(&self) -> bool {
        *self.is_elected.borrow()
    }

    /// Takes the address whenever it is this master's turn. Returns at `resign`, or if this master should resign.
    async fn hold(&self, resign: &CancellationToken) -> Result<()> {
        let interface = Interface::of(self.address)?;
        let index = interface.index();
        let neighbors = interface.listen()?;

        while let Some(acquired) = resign.run_until_cancelled(self.acquire(&neighbors)).await {
            acquired?;
            self.report(None);
            tracing::info!(address = %self.address, is_elected = self.is_elected(), "holding the virtual IP");

            let kept = resign.run_until_cancelled(self.keep(index, &neighbors)).await;
            let released = self.release(index).await;
            tracing::info!(address = %self.address, "released the virtual IP");
            let conflict = kept.transpose()?.flatten();
            self.report(conflict.as_ref().map(ToString::to_string));
            released?;

            // It has given way although it is elected. With its leadership it would take the address back.
            if conflict.is_none() && self.is_elected() {
                return Ok(());
            }

            // Clusters of one size may give way together, and must not come back together.
            resign.run_until_cancelled(sleep(rand::random_range(RENEWAL_INTERVAL..HANDOVER_MAX))).await;
        }
        Ok(())
    }

    /// Returns when this master may add the address.
    async fn acquire(&self, neighbors: &Neighbors) -> Result<()> {
        let mut is_elected = self.is_elected.subscribe();
        loop {
            if *is_elected.borrow_and_update() {
                tokio::select! {
                    unused = self.wait_until_unused(neighbors) => return unused,
                    _ = is_elected.changed() => {}
                }
            } else {
                self.report(None);
                tokio::select! {
                    vacant = self.wait_until_vacant_and_full(neighbors) => return vacant,
                    _ = is_elected.changed() => {}
                }
            }
        }
    }

    /// It listens before it probes, since a probe would make a holder without a leadership give way.
    async fn wait_until_vacant_and_full(&self, neighbors: &Neighbors) -> Result<()> {
        loop {
            sleep(rand::random_range(VACANCY_MIN..VACANCY_MIN * 2)).await;
            let is_announced = neighbors.take_messages()?.claim.is_some();
            if !self.is_store_full().await || self.state.machine.check_ready().await.is_err() {
                continue;
            }

            let is_vacant = if is_announced {
                self.is_holder_unreachable().await
                    && within(HANDOVER_MAX, self.wait_until_unused(neighbors)).await.is_ok()
            } else {
                neighbors.take_messages()?.claim.is_none() && neighbors.probe().await?.is_none()
            };
            if is_vacant {
                return Ok(());
            }
        }
    }

    /// Whether the API does not respond at the virtual IP, but at another master. That shows this master's own network to work.
    async fn is_holder_unreachable(&self) -> bool {
        let machine = &self.state.machine;
        let responds = async |address| {
            // Discovery is larger than a packet.
            let both = async { tokio::try_join!(machine.get(address, "/readyz"), machine.get(address, "/api/v1")) };
            within(READY_MAX, both).await.is_ok()
        };
        if responds(self.address).await {
            return false;
        }

        let masters: Vec<_> = self.state.cluster.borrow().members.iter().map(|member| member.address).collect();
        let others = masters.into_iter().filter(|address| *address != machine.installation.address);
        let (at_virtual_ip, at_others) = tokio::join!(responds(self.address), join_all(others.map(responds)));
        !at_virtual_ip && at_others.contains(&true)
    }

    /// `false` also without a quorum.
    async fn is_store_full(&self) -> bool {
        let Response::Status(status) = survey::ask(&self.state.machine, Ipv4Addr::LOCALHOST.into()).await else {
            return false;
        };
        status.has_quorum && status.alarms.iter().any(|alarm| alarm.contains("alarm:NOSPACE"))
    }

    /// Whether an elected holder may keep an address that another master asks for.
    async fn check_entitled(&self) -> Result<()> {
        self.state.machine.check_ready().await?;
        // It may be the last candidate, and then nobody can end its leadership.
        ensure!(!self.is_store_full().await, "the store is full, so no successor can be elected");
        Ok(())
    }

    async fn wait_until_unused(&self, neighbors: &Neighbors) -> Result<()> {
        // Announcements from before the election say nothing about now.
        neighbors.take_messages()?;
        let started = Instant::now();
        let mut quiet_until = started;
        loop {
            let messages = neighbors.probe_and_listen().await?;
            match messages.claim {
                None if Instant::now() >= quiet_until => return Ok(()),
                Some(holder) if started.elapsed() > HANDOVER_MAX => {
                    self.report(Some(holder.to_string()));
                    // A holder that runs probes too. For a frozen one only its kernel answers, until the address expires.
                    if messages.is_probed || started.elapsed() > LIFETIME_MAX {
                        quiet_until = Instant::now() + QUIET_MIN;
                    }
                    sleep(RENEWAL_INTERVAL).await;
                }
                None | Some(_) => {}
            }
        }
    }

    /// Keeps the address until this master gives way. Returns the host that it was in conflict with, if that is no successor.
    async fn keep(&self, index: u32, neighbors: &Neighbors) -> Result<Option<Holder>> {
        let probed = watch::Sender::new(None);
        let replaced = wait_until_replaced(probed.subscribe(), || self.check_entitled());

        tokio::select! {
            conflict = self.renew(index, neighbors, &probed) => conflict,
            () = replaced => Ok(None),
        }
    }

    async fn renew(
        &self,
        index: u32,
        neighbors: &Neighbors,
        probed: &watch::Sender<Option<Instant>>,
    ) -> Result<Option<Holder>> {
        let mut lifetime = Lifetime::default();
        let mut is_elected = self.is_elected.subscribe();
        let mut claims = 0;
        let mut last_claim = Instant::now();

        loop {
            let renewed = Instant::now();
            self.add(index, lifetime.seconds()).await?;
            // With every renewal: one lost announcement must not leave a neighbor with the old master's MAC.
            neighbors.announce()?;
            // A host that was given the address by hand does not announce it.
            neighbors.send_probe()?;
            // A master that keeps stalling may run only for a moment after it has learned of its successor.
            tokio::select! {
                () = sleep(RENEWAL_INTERVAL) => {}
                _ = is_elected.changed() => {}
            }
            lifetime.record_renewal(renewed.elapsed().saturating_sub(RENEWAL_INTERVAL));

            let messages = neighbors.take_messages()?;
            if messages.is_probed {
                probed.send_replace(Some(Instant::now()));
            }
            let is_probed = probed.borrow().is_some_and(|seen| seen.elapsed() < RENEWAL_INTERVAL);
            if !self.is_elected() && (is_probed || messages.claim.is_some()) {
                return Ok(None);
            }

            if let Some(holder) = messages.claim {
                self.report(Some(holder.to_string()));
                claims += 1;
                last_claim = Instant::now();
                if claims > DEFENSES_PER_MASTER * self.state.cluster.borrow().members.len() {
                    return Ok(Some(holder));
                }
            } else if last_claim.elapsed() > HANDOVER_MAX {
                self.report(None);
                claims = 0;
            }
        }
    }

    async fn add(&self, index: u32, lifetime_seconds: u32) -> Result<()> {
        let mut lifetime = CacheInfo::default();
        lifetime.ifa_valid = lifetime_seconds;
        // An IPv6 address that is not preferred is never the source of the master's own connections, which its peers would reject.
        lifetime.ifa_preferred = if self.address.is_ipv4() { lifetime_seconds } else { 0 };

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

/// Returns when this master is not ready and another one wants the address. `probed` is when the last probe was seen. A successor
/// probes until it has the address; a command stops at the first response.
async fn wait_until_replaced<Check>(mut probed: watch::Receiver<Option<Instant>>, check_ready: impl Fn() -> Check)
where
    Check: Future<Output = Result<()>>,
{
    let mut unready_at = None::<Instant>;
    while probed.changed().await.is_ok() {
        let seen = *probed.borrow_and_update();
        if seen.zip(unready_at).is_some_and(|(seen, unready_at)| seen.duration_since(unready_at) < READY_MAX) {
            return;
        }

        unready_at = None;
        if let Err(error) = within(READY_MAX, check_ready()).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "the virtual IP is probed, and this master is not ready to keep it"
            );
            unready_at = Some(Instant::now());
            probed.mark_unchanged();
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds after which a holder gives way that sees so many probes, if its API server takes `ready_after`.
    async fn gives_way_after(probes: usize, ready_after: Duration) -> Option<u64> {
        let start = Instant::now();
        let probed = watch::Sender::new(None);
        let check_ready = || async move {
            tokio::time::sleep_until(Instant::now() + ready_after).await;
            Ok(())
        };
        let replaced = wait_until_replaced(probed.subscribe(), check_ready);

        let probing = async {
            let mut ticks = tokio::time::interval(RENEWAL_INTERVAL);
            for tick in 0..60 {
                ticks.tick().await;
                if tick < probes {
                    probed.send_replace(Some(Instant::now()));
                }
            }
        };
        tokio::select! {
            () = replaced => Some(start.elapsed().as_secs()),
            () = probing => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unready_holder_gives_way_and_only_to_a_successor() {
        let hangs = Duration::from_secs(3_600);

        assert_eq!(gives_way_after(60, hangs).await, Some(2));
        assert_eq!(gives_way_after(60, Duration::from_secs(1)).await, None);
        assert_eq!(gives_way_after(2, hangs).await, None, "a command's probes");
        assert_eq!(gives_way_after(0, hangs).await, None);
    }
}
