//! Keeps the [routes to ClusterIPs](xebec_node_core::service_routes) while the host has no default route.

use std::{collections::BTreeSet, fs, io, net::IpAddr, sync::Arc, time::Duration};

use ipnet::IpNet;
use tokio::{process::Command, sync::Notify};
use xebec_node_core::service_routes::{self, PROTOCOL, has_ipv4_default, has_ipv6_default};

use super::Network;
use crate::{process, routes};

/// Time between two looks at the host's routes.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Changes of Services within this time share one run of `ip`.
const PAUSE_MIN: Duration = Duration::from_millis(500);

impl Network {
    pub(super) async fn keep_service_routes(self) {
        let changed = Arc::new(Notify::new());
        let wake = changed.clone();
        self.services.cache.on_change(move |_| wake.notify_one());
        self.services.cache.synced().await;

        // An earlier run may have left some.
        let mut may_have_routes = true;
        loop {
            let wanted = self.wanted_service_routes();
            if may_have_routes || !wanted.is_empty() {
                let result = self.set_service_routes(&wanted).await;
                may_have_routes = result.is_err() || !wanted.is_empty();
                if let Err(error) = result {
                    tracing::warn!(%error, "failed to route the ClusterIPs; retrying");
                }
            }

            tokio::time::sleep(if may_have_routes { PAUSE_MIN } else { CHECK_INTERVAL }).await;
            if may_have_routes {
                tokio::time::timeout(CHECK_INTERVAL, changed.notified()).await.ok();
            }
        }
    }

    fn wanted_service_routes(&self) -> BTreeSet<IpNet> {
        let lacks =
            |path, has_default: fn(&str) -> bool| fs::read_to_string(path).is_ok_and(|table| !has_default(&table));
        let lacks_ipv4 = lacks("/proc/net/route", has_ipv4_default);
        let lacks_ipv6 = self.has_ipv6() && lacks("/proc/net/ipv6_route", has_ipv6_default);
        if !lacks_ipv4 && !lacks_ipv6 {
            return BTreeSet::new();
        }

        let needs_route = |address: &IpAddr| if address.is_ipv4() { lacks_ipv4 } else { lacks_ipv6 };
        service_routes::wanted(self.services.cache.list().iter().map(AsRef::as_ref), needs_route)
    }

    async fn set_service_routes(&self, wanted: &BTreeSet<IpNet>) -> io::Result<()> {
        let present = routes::destinations(PROTOCOL).await?;
        if present == *wanted {
            return Ok(());
        }

        let interfaces = routes::interfaces()?;
        let uplink = interfaces.iter().find(|(_, subnet)| Some(subnet.addr()) == self.config.node_ip);
        let (uplink, _) = uplink.ok_or_else(|| io::Error::other("the node's address is on none of its interfaces"))?;

        let commands = service_routes::commands(&present, wanted, uplink);
        let mut ip = Command::new("ip");
        process::output(ip.args(["-force", "-batch", "-"]), commands.as_bytes(), process::TIMEOUT).await.map(drop)
    }
}
