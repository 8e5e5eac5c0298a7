//! Which node announces a load balancer's address on its link (ADR 0054).
//!
//! The holder repeats an unsolicited announcement, and the other candidates take over when those stop. No master is involved,
//! so the address stays reachable and can still move while the control plane is down.
//!
//! Only the holder's kernel knows the open connections, and it keeps them while its agent restarts. So a holder that returns
//! soon resumes at once, and the interim holder gives the address back.
//!
//! An agent that is stopped also sends a [restart notice](crate::restart_notice). The others then take over only if its
//! machine falls silent too, or if it does not return in time (ADR 0151).
//!
//! A holder that has lost the masters serves stale endpoints, and says so. A candidate with a current [view](crate::cluster_view)
//! takes that for silence, and the holder gives way to it (ADR 0191).

use std::{net::IpAddr, time::Duration};

use k8s_openapi::api::core::v1::Service;
pub use xebec_neighbor::{Heard, Mac, advertisement, arp, parse_arp, parse_ndp, solicited_node};

use crate::cluster_view::ClusterView;

/// The annotation with which the `metal` provider marks its Services.
pub const ANNOTATION: &str = "xebec.io/load-balancer";
/// Time between two announcements.
pub const INTERVAL: Duration = Duration::from_millis(500);
/// Silence after which the first candidate takes over.
const SILENCE: Duration = Duration::from_secs(2);
/// Silence that shows a presumed holder that no other node announces the address.
const PRESUMED_SILENCE: Duration = Duration::from_millis(850);
/// Candidates wait up to this much longer, each by its own amount, so that they rarely take over together.
const SKEW_MAX_MILLIS: u64 = 800;
/// The time within which a holder that has fallen silent gets its address back. Later, the new connections count for more.
pub const RETURN_MAX: Duration = Duration::from_secs(30);
/// How long the others wait for a holder that has sent a restart notice. Its rules follow no change of endpoints meanwhile.
const RESTART_MAX: Duration = Duration::from_secs(15);
/// How long a holder that resumes keeps the address against other claims: the interim holder has yet to hear it.
const RESUMING: Duration = Duration::from_millis(1_500);

/// The addresses that the `metal` provider has given to a Service.
pub fn addresses(service: &Service) -> Vec<IpAddr> {
    let is_ours =
        service.metadata.annotations.as_ref().is_some_and(|all| all.get(ANNOTATION).is_some_and(|by| by == "metal"));
    if !is_ours {
        return Vec::new();
    }

    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status
        .into_iter()
        .flat_map(|status| status.ingress.iter().flatten())
        .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
        .collect()
}

/// This node's part in one address. Times are those of a monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    mac: Mac,
    patience: Duration,
    is_holder: bool,
    /// It may have held the address before its start, and has heard no other holder yet.
    is_presumed: bool,
    /// The last announcement, its own or another's.
    last: Duration,
    /// The last other holder, and when it was heard.
    predecessor: Option<(Mac, Duration)>,
    resuming_until: Duration,
    /// The address of the predecessor's machine, if its last announcement was a restart notice.
    restarting: Option<IpAddr>,
    view: ClusterView,
}

impl Candidate {
    /// `random` spreads the addresses over the nodes.
    pub fn new(mac: Mac, random: u64, now: Duration) -> Self {
        let patience = SILENCE + Duration::from_millis(random % SKEW_MAX_MILLIS);
        Self {
            mac,
            patience,
            is_holder: false,
            is_presumed: false,
            last: now,
            predecessor: None,
            resuming_until: Duration::ZERO,
            restarting: None,
            view: ClusterView::Uncertain,
        }
    }

    pub fn set_view(&mut self, view: ClusterView) {
        self.view = view;
    }

    /// Holds the address again after a restart that took less than [`RETURN_MAX`].
    pub fn resume(&mut self, now: Duration) {
        self.is_holder = true;
        self.last = now.saturating_sub(INTERVAL);
        self.resuming_until = now + RESUMING;
    }

    /// For an agent that cannot know whether it was the holder. It then takes a silent address ahead of the other candidates.
    pub fn presume_holder(&mut self) {
        self.is_presumed = true;
    }

    /// Whether it responds to requests for the address.
    pub fn is_holder(&self) -> bool {
        self.is_holder
    }

    /// Whether to announce the address now.
    pub fn is_due(&mut self, now: Duration) -> bool {
        let patience = if self.is_presumed { PRESUMED_SILENCE } else { self.patience };
        let is_due = now.saturating_sub(self.last) >= if self.is_holder { INTERVAL } else { patience };
        if is_due {
            (self.is_holder, self.last) = (true, now);
        }
        is_due
    }

    /// Takes the announcement of a holder whose view is not stale.
    pub fn hear(&mut self, from: Mac, now: Duration) {
        if self.view == ClusterView::Stale && from != self.mac {
            self.is_holder = false;
        }
        self.hear_equal(from, now);
    }

    /// Takes an announcement with a stale notice.
    pub fn hear_stale(&mut self, from: Mac, now: Duration) {
        match self.view {
            ClusterView::Current => {}
            // That holder gives way when it hears this one.
            ClusterView::Uncertain if self.is_holder => {}
            ClusterView::Uncertain | ClusterView::Stale => self.hear_equal(from, now),
        }
    }

    /// Of two holders, the one that has just been replaced stays; otherwise, as after a long partition, the lower MAC.
    fn hear_equal(&mut self, from: Mac, now: Duration) {
        if from == self.mac || now < self.resuming_until {
            return;
        }

        let has_returned = self.predecessor.is_some_and(|(mac, heard)| mac == from && now < heard + RETURN_MAX);
        if !self.is_holder || has_returned || from < self.mac {
            self.is_holder = false;
            self.is_presumed = false;
            self.last = now;
            self.predecessor = Some((from, now));
            self.restarting = None;
        }
    }

    /// Takes a restart notice, after [`Self::hear`] has taken its announcement.
    pub fn hear_restart(&mut self, from: Mac, machine: IpAddr) {
        if self.predecessor.is_some_and(|(mac, _)| mac == from) {
            self.restarting = Some(machine);
        }
    }

    /// The holder whose agent this node waits for, and its machine's address.
    pub fn awaited(&self, now: Duration) -> Option<(Mac, IpAddr)> {
        let (mac, heard) = self.predecessor?;
        (!self.is_holder && now < heard + RESTART_MAX).then_some((mac, self.restarting?))
    }

    /// Takes a machine's reply for its own address.
    pub fn hear_machine(&mut self, from: Mac, machine: IpAddr, now: Duration) {
        if self.awaited(now) == Some((from, machine)) {
            self.last = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs candidates that hear each other from one time to another, in milliseconds; returns who holds the address.
    fn run(candidates: &mut [Candidate], from: u64, to: u64) -> Vec<u8> {
        for now in (from..to).step_by(50).map(Duration::from_millis) {
            let announcing: Vec<_> =
                candidates.iter_mut().filter_map(|one| one.is_due(now).then_some((one.mac, one.view))).collect();
            for (mac, view) in announcing {
                let hear = if view == ClusterView::Stale { Candidate::hear_stale } else { Candidate::hear };
                candidates.iter_mut().for_each(|one| hear(one, mac, now));
            }
        }
        candidates.iter().filter(|one| one.is_holder()).map(|one| one.mac[0]).collect()
    }

    #[test]
    fn an_upgrade_from_a_release_without_a_checkpoint_moves_no_address() {
        for upgraded in [0, 1] {
            let mut nodes = [Candidate::new([2; 6], 0, Duration::ZERO), Candidate::new([1; 6], 100, Duration::ZERO)];
            assert_eq!(run(&mut nodes, 0, 5_000), [2]);

            run(std::slice::from_mut(&mut nodes[1 - upgraded]), 5_000, 5_700);
            nodes[upgraded] = Candidate::new(nodes[upgraded].mac, 0, Duration::from_millis(5_700));
            nodes[upgraded].presume_holder();

            assert_eq!(run(&mut nodes, 5_700, 10_000), [2]);
        }
    }

    #[test]
    fn one_node_holds_an_address_and_another_takes_over_when_it_falls_silent() {
        let mut all =
            [(3, 0), (2, 400), (1, 400)].map(|(mac, random)| Candidate::new([mac; 6], random, Duration::ZERO));
        assert_eq!(run(&mut all, 0, 10_000), [3]);
        assert_eq!(run(&mut all[1..], 10_000, 13_000), [1], "of two that took over together, one stays");
        run(&mut all[1..], 13_000, 60_000);
        assert_eq!(run(&mut all, 60_000, 61_000), [1], "the partition has healed");
    }

    #[test]
    fn only_a_node_with_a_current_view_takes_the_address_of_one_with_a_stale_view() {
        use ClusterView::{Current, Stale, Uncertain};

        for (holder, other) in [(1, 2), (2, 1)] {
            let holders_with = |views: [ClusterView; 2]| {
                let mut all =
                    [(holder, 0), (other, 400)].map(|(mac, random)| Candidate::new([mac; 6], random, Duration::ZERO));
                assert_eq!(run(&mut all, 0, 10_000), [holder]);

                all.iter_mut().zip(views).for_each(|(candidate, view)| candidate.set_view(view));
                let holders = run(&mut all, 10_000, 13_000);

                all.iter_mut().for_each(|candidate| candidate.set_view(Current));
                assert_eq!(run(&mut all, 13_000, 20_000), holders, "it does not move back");
                holders
            };

            assert_eq!(holders_with([Stale, Current]), [other]);
            for views in [[Stale, Stale], [Stale, Uncertain], [Uncertain, Current], [Current, Stale]] {
                assert_eq!(holders_with(views), [holder], "{views:?}");
            }
        }
    }

    #[test]
    fn a_holder_that_restarts_gets_its_address_back() {
        let mut all = [(3, 0), (1, 400)].map(|(mac, random)| Candidate::new([mac; 6], random, Duration::ZERO));
        assert_eq!(run(&mut all, 0, 10_000), [3]);
        assert_eq!(run(&mut all[1..], 10_000, 15_000), [1]);

        all[0] = Candidate::new([3; 6], 0, Duration::from_secs(15));
        all[0].resume(Duration::from_secs(15));

        assert_eq!(run(&mut all, 15_000, 20_000), [3]);
    }

    #[test]
    fn a_restarting_holder_is_awaited_while_its_machine_replies_but_not_for_ever() {
        let machine = IpAddr::from([192, 0, 2, 3]);
        let takeover = |replies_until: u64| {
            let mut candidate = Candidate::new([1; 6], 0, Duration::ZERO);
            candidate.hear([3; 6], Duration::ZERO);
            candidate.hear_restart([3; 6], machine);

            (0..60).find(|second| {
                if *second <= replies_until {
                    candidate.hear_machine([3; 6], machine, Duration::from_secs(*second));
                }
                candidate.is_due(Duration::from_secs(*second))
            })
        };

        assert_eq!([0, 5, 60].map(takeover), [2, 7, 16].map(Some));
    }
}
