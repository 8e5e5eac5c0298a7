//! Announces the addresses of the `metal` provider's load balancers.
//!
//! This node is a candidate for each address on one of its links, unless it is excluded by label, or the Service has
//! `externalTrafficPolicy: Local` and no endpoint here. It is never one for a Node's own address. The election is in
//! [`xebec_node_core::announcement`]; this loop gives it packets and the time.
//!
//! The holder announces the address and replies to ARP and NDP requests. The other candidates only listen, except while
//! the holder's agent restarts: then they reply with the holder's MAC address, and probe its machine. A checkpoint lets
//! an agent that returns soon resume what it held.

mod link;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior},
};
use tokio_util::task::AbortOnDropHandle;
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::{
    announcement::{self, Candidate, Heard},
    cluster_view::ClusterView,
    load_balancer,
};

use self::link::{Link, Received, Sockets};
use crate::{network_checkpoint::Checkpoint, node_object::ViewTracker, routes, service_slices::ServiceSlices};

const TICK: Duration = Duration::from_millis(100);
/// Time between two looks at the Services while this node is a candidate for nothing.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// Time after which the addresses are chosen again without a change of a Service: the Node or an interface may have changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two updates of the checkpoint's age, while this node holds an address.
const TOUCH_INTERVAL: Duration = Duration::from_secs(2);
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

pub(crate) struct Announcer {
    pub(crate) node_name: String,
    pub(crate) nodes: Cache<Node>,
    /// Only this Node, with all its fields.
    pub(crate) own_node: Cache<Node>,
    pub(crate) services: Cache<Service>,
    pub(crate) slices: Cache<EndpointSlice>,
    /// The addresses that this node holds. Its age is the time since their last announcement.
    pub(crate) checkpoint: Checkpoint,
    pub(crate) view: ViewTracker,
}

struct State {
    own_node: Cache<Node>,
    /// When the machines of restarting holders were last probed.
    probed: Duration,
    sockets: Sockets,
    candidates: BTreeMap<IpAddr, (Link, Candidate)>,
    /// What the previous run held, until the first choice.
    resumed: BTreeSet<IpAddr>,
}

impl Announcer {
    pub(crate) async fn run(self) {
        let slices = ServiceSlices::new(&self.slices);
        let is_changed = Arc::new(AtomicBool::new(true));
        let of_service = is_changed.clone();
        let of_slice = is_changed.clone();
        self.services.on_change(move |_| of_service.store(true, Ordering::Relaxed));
        self.slices.on_change(move |_| of_slice.store(true, Ordering::Relaxed));
        tokio::join!(self.services.synced(), self.slices.synced(), self.nodes.synced());

        let mut state = State::new(self.own_node.clone());
        if self.checkpoint.age().is_some_and(|age| age < announcement::RETURN_MAX) {
            state.resumed = self.checkpoint.load().unwrap_or_default();
        }
        let has_checkpoint = self.checkpoint.age().is_some();

        // Announcements must not wait for a disk.
        let (saved, held) = watch::channel(state.resumed.clone());
        let _saver = AbortOnDropHandle::new(tokio::spawn(save_held(self.checkpoint.clone(), held)));

        let started = Instant::now();
        state.choose(&self.wanted(&slices), started.elapsed());
        // Release 0.3 did not save what it held.
        if !has_checkpoint {
            for (_, candidate) in state.candidates.values_mut() {
                candidate.presume_holder();
            }
            saved.send_replace(BTreeSet::new());
        }

        let mut chosen = Instant::now();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                // Packets first: after a pause of this process, the announcements that wait must count.
                biased;
                received = state.sockets.receive() => state.hear(&received, started.elapsed()),
                _ = ticks.tick() => {}
            }

            if chosen.elapsed() >= TICK && is_changed.swap(false, Ordering::Relaxed)
                || chosen.elapsed() >= RECHECK_INTERVAL
            {
                state.choose(&self.wanted(&slices), started.elapsed());
                chosen = Instant::now();
            }

            state.announce(self.view.get(), started.elapsed());
            state.probe_awaited(started.elapsed());

            let held = state.held();
            if held != *saved.borrow() {
                saved.send_replace(held);
            }

            if state.candidates.is_empty() {
                ticks.reset_after(IDLE_TICK);
            }
        }
    }

    /// The addresses that this node can serve.
    fn wanted(&self, slices: &ServiceSlices) -> BTreeSet<IpAddr> {
        let node = self.nodes.get(&ObjectKey::cluster(&self.node_name));
        if node
            .is_none_or(|node| node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDE_LABEL)))
        {
            return BTreeSet::new();
        }

        let has_local_endpoint = |service: &Service| {
            let own = slices.of(&ObjectKey::of(service));
            let own: Vec<_> = own.iter().map(AsRef::as_ref).collect();
            load_balancer::has_local_endpoint(&self.node_name, &own)
        };
        let is_local = |service: &Service| {
            service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
        };

        let services = self.services.list();
        let mut wanted: BTreeSet<_> = services
            .iter()
            .filter(|service| !is_local(service) || has_local_endpoint(service))
            .flat_map(|service| announcement::addresses(service))
            .collect();
        if wanted.is_empty() {
            return wanted;
        }

        // A Service from before the cluster had a range lists the nodes' addresses until it gets one of its own.
        for node in self.nodes.list() {
            let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
            for address in listed.filter_map(|entry| entry.address.parse().ok()) {
                wanted.remove(&address);
            }
        }
        wanted
    }
}

async fn save_held(checkpoint: Checkpoint, mut held: watch::Receiver<BTreeSet<IpAddr>>) {
    loop {
        let is_holder = !held.borrow().is_empty();
        tokio::select! {
            changed = held.changed() => {
                if changed.is_err() {
                    return;
                }
                let addresses = held.borrow_and_update().clone();
                checkpoint.save(&addresses).await;
            }
            () = tokio::time::sleep(TOUCH_INTERVAL), if is_holder => checkpoint.touch().await,
        }
    }
}

/// The agent stops this loop by dropping it.
impl Drop for State {
    fn drop(&mut self) {
        if self.own_node.list().iter().any(|node| load_balancer::stays_in_service(node)) {
            for (address, (link, _)) in self.candidates.iter().filter(|(_, (_, candidate))| candidate.is_holder()) {
                self.sockets.announce_restart(*address, link);
            }
        }
    }
}

impl State {
    fn new(own_node: Cache<Node>) -> Self {
        let (probed, sockets, candidates, resumed) = Default::default();
        Self { own_node, probed, sockets, candidates, resumed }
    }

    /// Becomes a candidate for those of the addresses that are on a link of this node.
    fn choose(&mut self, wanted: &BTreeSet<IpAddr>, now: Duration) {
        let interfaces = if wanted.is_empty() { Vec::new() } else { routes::interfaces().unwrap_or_default() };
        let mut before = std::mem::take(&mut self.candidates);
        let resumed = std::mem::take(&mut self.resumed);
        for address in wanted {
            let on_link = interfaces.iter().find(|(_, subnet)| subnet.contains(address) && subnet.addr() != *address);
            let Some(link) = on_link.and_then(|(name, subnet)| Link::find(name, subnet.addr())) else { continue };

            let entry = match before
                .remove(address)
                .filter(|(known, _)| known.mac == link.mac && known.index() == link.index())
            {
                Some((_, candidate)) => (link, candidate),
                None => match self.sockets.listen(*address, &link) {
                    Ok(()) => (link, Candidate::new(link.mac, rand::random(), now)),
                    Err(error) => {
                        tracing::warn!(%address, %error, "failed to listen for a load balancer's address; retrying");
                        continue;
                    }
                },
            };
            let (_, candidate) = self.candidates.entry(*address).or_insert(entry);
            if resumed.contains(address) {
                candidate.resume(now);
            }
        }

        self.sockets.retain(self.candidates.iter().map(|(address, (link, _))| (*address, link)));
    }

    fn held(&self) -> BTreeSet<IpAddr> {
        self.candidates
            .iter()
            .filter(|(_, (_, candidate))| candidate.is_holder())
            .map(|(address, _)| *address)
            .collect()
    }

    fn hear(&mut self, received: &Received, now: Duration) {
        let (Heard::Announcement(address, _) | Heard::Request(address)) = received.heard;
        let on_link = self.candidates.get_mut(&address).filter(|(link, _)| [0, link.index()].contains(&received.index));

        match (received.heard, on_link) {
            (Heard::Announcement(_, from), Some((_, candidate))) if received.is_stale => {
                candidate.hear_stale(from, now)
            }
            (Heard::Announcement(_, from), Some((_, candidate))) => {
                candidate.hear(from, now);
                if let Some(machine) = received.restarting {
                    candidate.hear_restart(from, machine);
                }
            }
            (Heard::Announcement(_, from), None) => {
                for (_, candidate) in self.candidates.values_mut() {
                    candidate.hear_machine(from, address, now);
                }
            }
            (Heard::Request(_), Some((link, candidate))) => {
                let holder =
                    if candidate.is_holder() { Some(link.mac) } else { candidate.awaited(now).map(|(mac, _)| mac) };
                if let Some(holder) = holder {
                    self.sockets.reply(address, link, holder, received.sender);
                }
            }
            (Heard::Request(_), None) => {}
        }
    }

    fn probe_awaited(&mut self, now: Duration) {
        if now < self.probed + announcement::INTERVAL {
            return;
        }
        self.probed = now;

        let awaited = self.candidates.values().filter_map(|(link, candidate)| Some((candidate.awaited(now)?.1, link)));
        for (machine, link) in awaited.collect::<BTreeMap<_, _>>() {
            self.sockets.probe(machine, link);
        }
    }

    fn announce(&mut self, view: ClusterView, now: Duration) {
        for (address, (link, candidate)) in &mut self.candidates {
            let was_holder = candidate.is_holder();
            candidate.set_view(view);
            if candidate.is_due(now) {
                self.sockets.announce(*address, link, view);
            }
            if candidate.is_holder() && !was_holder {
                tracing::info!(%address, "announcing a load balancer's address");
            }
        }
    }
}
