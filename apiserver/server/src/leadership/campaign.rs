//! One candidate's campaign, as long as its connection lasts.
//!
//! The lease is long, so that a leader outlasts a slow or absent store; fencing makes that safe. Failover is fast all the same,
//! because a waiting candidate [revokes](super::failure_detector) the lease of a leader that has failed. A candidate whose API
//! server cannot serve, or whose process hangs, stops renewing, and so gives way, but only if another one is able to take over.
//! A leader whose store member's disk has stalled resigns, while that member still passes the revocation on. One that is
//! [starved of CPU](super::starvation) writes its key again, and a candidate with CPU to spare then revokes its lease. One whose API
//! server cannot fill a watch cache that another has filled resigns too.

use super::abandoned::retry_revocation;
use super::failure_detector::revoke_when_failed;
use super::fence::Holder;
use super::renewals::Renewals;
use super::{AbandonedCandidates, Fence, PacketLoss, Starvation};
use crate::store::{Compare, Kv, LeaseHold, Outcome, Store, StoreError, StoreWatch, Txn, WatchItem, prefix_end};
use crate::store_health::StoreHealth;
use crate::ticks;
use serde::Serialize;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// TTL of a candidate's lease, in seconds: upstream's default lease duration.
pub(super) const LEASE_SECONDS: i64 = 15;
/// A candidate whose lease was not renewed for this long gives up, as upstream's does. On slow hardware it waits longer.
const RENEW_DEADLINE_MIN: Duration = Duration::from_secs(10);
/// Interval of `alive` lines. Clients of release 0.3 give up after 1.5 s without one.
const ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Age at which a waiting candidate's lease is renewed: every 2 s, as upstream's. A leader's is renewed at every tick.
const RENEW_AFTER: Duration = Duration::from_millis(1_750);
const LEASE: Duration = Duration::from_secs(LEASE_SECONDS.unsigned_abs());
/// Pause before a candidate is told that the store is full. It would campaign again at once.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(1);
/// Interval at which a candidate reads the election itself, if neither a watch nor a failure detector would report a change.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A leader checks whether it is starved when a tick is so late, or when its last renewal has taken more than a tick.
const LATE_TICK: Duration = Duration::from_millis(20);
/// The pause after a starved leader has asked for a successor. It doubles, for a cluster that is starved everywhere.
const STARVED_PAUSE_MIN: Duration = Duration::from_secs(2);
const STARVED_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A campaign that began on a server which lacked a cache does not resign for that sooner. The master that has the cache may have no
/// candidate, and the others would hand the leadership to each other without doing any work.
const UNFILLED_CACHE_CAMPAIGN_MIN: Duration = Duration::from_secs(30);
/// Candidates of one election read at once.
const CANDIDATES_MAX: i64 = 1000;

/// One line of the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Line {
    /// The campaign has begun.
    Campaigning,
    /// Elected.
    Leading {
        /// Token for `X-Xebec-Fence`.
        fence: String,
    },
    /// Heartbeat: nothing has changed.
    Alive,
    /// Leadership is lost; the stream ends.
    Lost,
}

/// A candidate in an election, and the API server that holds its lease.
#[derive(Clone)]
pub struct Candidacy {
    /// The election's name.
    pub name: String,
    /// The candidate's identity.
    pub identity: String,
    /// This API server's address, which the other servers' failure detectors probe while the candidate leads.
    pub server: SocketAddr,
    /// Whether this API server can serve the candidate.
    pub store_health: Arc<StoreHealth>,
    /// Whether another master has filled a watch cache that this API server cannot.
    pub has_better_peer: Arc<AtomicBool>,
    /// The candidates of this API server's previous process.
    pub abandoned: Arc<AbandonedCandidates>,
    /// This API server's pings of the leaders' hosts.
    pub packet_loss: Arc<PacketLoss>,
    /// This API server's measurements of the CPU time that it gets.
    pub starvation: Arc<Starvation>,
}

/// Campaigns until leadership is lost or the receiver of `lines` is gone; then the lease is revoked, so that the next
/// candidate is elected at once.
pub async fn campaign(store: Arc<Store>, candidacy: Candidacy, lines: mpsc::Sender<Line>, stop: CancellationToken) {
    let Candidacy { name, identity, .. } = &candidacy;
    if lines.send(Line::Campaigning).await.is_err() {
        return;
    }

    let granted = tokio::select! {
        () = lines.closed() => return,
        granted = grant_lease(&store, &candidacy) => granted,
    };
    let (lease, asked) = match granted {
        Ok(granted) => granted,
        Err(error) => {
            tracing::warn!(election = name, identity, %error, "failed to grant an election lease");
            if matches!(error, StoreError::NoSpace) {
                tokio::time::sleep(NO_SPACE_PAUSE).await;
            }
            finish(&lines);
            return;
        }
    };

    // Side by side, so that a slow read or write delays neither a renewal nor a heartbeat.
    let candidate = Candidate {
        store: &store,
        candidacy: &candidacy,
        lease,
        leads: AtomicBool::new(false),
        has_rivals: AtomicBool::new(false),
        was_late: Notify::new(),
    };
    let ended = tokio::select! {
        () = stop.cancelled() => Ok(()),
        () = lines.closed() => Ok(()),
        ended = candidate.keep_alive(Renewals::since(asked), &lines) => ended,
        ended = candidate.take_part(&lines) => ended,
    };
    match ended {
        Ok(()) => tracing::debug!(election = name, identity, "candidate left the election"),
        Err(error) => tracing::warn!(election = name, identity, %error, "leadership lost"),
    }

    // `lost` is sent before the lease is revoked: the client must stop its work before another can be elected.
    finish(&lines);
    // The response ends now, however long the store is away.
    drop(lines);
    retry_revocation(|| store.lease_revoke(lease.id), &stop).await;
}

/// The candidate's lease, and the time from which its age counts.
async fn grant_lease(store: &Store, candidacy: &Candidacy) -> Result<(LeaseHold, Instant), StoreError> {
    candidacy.abandoned.revoke(store, candidacy.server).await?;

    // Before the request, so that the lease never expires in the store earlier than here.
    let asked = Instant::now();
    Ok((store.lease_grant(LEASE_SECONDS).await?, asked))
}

fn finish(lines: &mpsc::Sender<Line>) {
    // A client that does not read has lost by its own clock, and must not keep the lease alive.
    if lines.try_send(Line::Lost).is_err() {
        tracing::trace!("election client disconnected");
    }
}

struct Candidate<'a> {
    store: &'a Arc<Store>,
    candidacy: &'a Candidacy,
    lease: LeaseHold,
    leads: AtomicBool,
    has_rivals: AtomicBool,
    /// Notified while it leads, has rivals, and is late.
    was_late: Notify,
}

impl Candidate<'_> {
    /// Renews the lease and sends heartbeats, until the client stops reading them or the renewals fail.
    async fn keep_alive(&self, mut renewals: Renewals, lines: &mpsc::Sender<Line>) -> Result<(), StoreError> {
        let has_better_peer = || self.candidacy.has_better_peer.load(Ordering::Relaxed);
        let resigns_from =
            Instant::now() + if has_better_peer() { UNFILLED_CACHE_CAMPAIGN_MIN } else { Duration::ZERO };

        let mut ticks = ticks::interval(ALIVE_INTERVAL);
        loop {
            let tick = ticks.tick().await;
            let age = renewals.age()?;
            if age >= RENEW_DEADLINE_MIN.max(self.store.timeouts.silence()) {
                return Err(StoreError::Unavailable("the lease could not be renewed in time".into()));
            }

            let leads = self.leads.load(Ordering::Relaxed);
            if leads && self.has_rivals.load(Ordering::Relaxed) {
                if self.store.depends_on_stalled_disk() {
                    return Err(StoreError::Unavailable("the disk of this master's store member has stalled".into()));
                }
                if has_better_peer() && Instant::now() >= resigns_from {
                    return Err(StoreError::Unavailable("a watch cache fills only on another master".into()));
                }
                if tick.elapsed() >= LATE_TICK || age > ALIVE_INTERVAL + LATE_TICK {
                    self.was_late.notify_one();
                }
            }

            let is_due = leads || age >= RENEW_AFTER;
            // Lines wait here only once the client's HTTP/2 window is full, whose size says for how long it may hang.
            let is_read = lines.capacity() == lines.max_capacity();
            if is_due && is_read && self.candidacy.store_health.is_reachable() {
                let store = Arc::clone(self.store);
                let id = self.lease.id;
                renewals.start(async move { store.lease_renew(id, LEASE).await });
            }
            if lines.try_send(Line::Alive).is_err() {
                return Ok(());
            }
        }
    }

    /// Enters the election and follows it, until the client disconnects or the candidate's key is gone.
    async fn take_part(&self, lines: &mpsc::Sender<Line>) -> Result<(), StoreError> {
        let ours = self.enter().await?;
        tokio::select! {
            ended = self.follow_election(&ours, lines) => ended,
            never = self.ask_for_successor_while_starved(&ours) => match never {},
        }
    }

    /// A second write of the leader's key is the request. Candidates of release 0.4 ignore it.
    async fn ask_for_successor_while_starved(&self, ours: &Fence) -> Infallible {
        let Candidacy { name, starvation, .. } = self.candidacy;
        let mut pause = STARVED_PAUSE_MIN;
        let mut asked = Instant::now();

        loop {
            self.was_late.notified().await;
            if !starvation.is_starved().await {
                continue;
            }

            if asked.elapsed() > 2 * STARVED_PAUSE_MAX {
                pause = STARVED_PAUSE_MIN;
            }
            if pause == STARVED_PAUSE_MIN {
                tracing::warn!(
                    election = name,
                    "this host is starved of CPU; a master with CPU to spare may take over"
                );
            }
            if let Err(error) = self.store.commit(&self.write_of_key(ours.check())).await {
                tracing::debug!(election = name, %error, "failed to ask for a successor");
            }

            asked = Instant::now();
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(STARVED_PAUSE_MAX);
        }
    }

    async fn follow_election(&self, ours: &Fence, lines: &mpsc::Sender<Line>) -> Result<(), StoreError> {
        let name = &self.candidacy.name;
        let mut watch = None;
        let leaders_write = watch::Sender::new(0);
        let mut failure_detector: Option<(Holder, AbortOnDropHandle<()>)> = None;

        loop {
            let Some((leader, revision)) = self.read_leader(ours).await? else {
                tokio::time::sleep(ALIVE_INTERVAL).await;
                continue;
            };

            let leads = leader.create_revision == ours.create_revision;
            let rival = Holder::of(&leader).filter(|_| !leads);
            leaders_write.send_if_modified(|last| std::mem::replace(last, leader.mod_revision) != leader.mod_revision);
            if failure_detector.as_ref().map(|(watched, _)| *watched) != rival {
                let begin = |holder| {
                    let store = Arc::clone(self.store);
                    tokio::spawn(revoke_when_failed(store, holder, self.candidacy.clone(), leaders_write.subscribe()))
                };
                failure_detector = rival.map(|holder| (holder, AbortOnDropHandle::new(begin(holder))));
            }

            if leads && !self.leads.swap(true, Ordering::Relaxed) {
                tracing::info!(election = name, fence = ours.token(), "leader elected");
                if lines.send(Line::Leading { fence: ours.token() }).await.is_err() {
                    return Ok(());
                }
            }

            if watch.is_none() {
                watch = self.store.watch(&Fence::prefix(name), revision + 1).await.ok();
            }
            // The watch may stall. A leadership ends with its lease, which the leader's renewals and the others' detectors read.
            let polls = watch.is_none() || (!leads && failure_detector.is_none());
            tokio::select! {
                () = tokio::time::sleep(ticks::until_tick(POLL_INTERVAL)), if polls => {}
                () = until_ended(&mut failure_detector) => failure_detector = None,
                is_open = next(&mut watch) => if !is_open {
                    watch = None;
                    tokio::time::sleep(ALIVE_INTERVAL).await;
                },
            }
        }
    }

    async fn enter(&self) -> Result<Fence, StoreError> {
        let key = Fence::candidate_key(&self.candidacy.name, self.lease.id);
        let enter = self.write_of_key(Compare::Unchanged { key: key.clone(), mod_revision: 0 });

        match self.store.commit(&enter).await? {
            Outcome::Committed(create_revision) => Ok(Fence { key, create_revision }),
            Outcome::Failed(_) => Err(StoreError::Refused("the candidate's key exists".into())),
        }
    }

    fn write_of_key(&self, check: Compare) -> Txn {
        let Candidacy { name, identity, server, .. } = self.candidacy;
        let puts = vec![(Fence::candidate_key(name, self.lease.id), Holder::value(identity, *server))];
        Txn { checks: vec![check], puts, lease: self.lease.id, ..Txn::default() }
    }

    /// The oldest candidate's key and the revision of the read; `None` if the store did not respond.
    async fn read_leader(&self, ours: &Fence) -> Result<Option<(Kv, i64)>, StoreError> {
        let prefix = Fence::prefix(&self.candidacy.name);
        let end = prefix_end(prefix.as_bytes());
        let Ok(page) = self.store.list(prefix.as_bytes(), &end, CANDIDATES_MAX, 0).await else { return Ok(None) };

        if !page.kvs.iter().any(|kv| kv.create_revision == ours.create_revision) {
            return Err(StoreError::Refused("the candidate's key is gone".into()));
        }
        self.has_rivals.store(page.kvs.len() > 1, Ordering::Relaxed);
        Ok(page.kvs.into_iter().min_by_key(|kv| kv.create_revision).map(|leader| (leader, page.revision)))
    }
}

/// Waits until the failure detector has revoked the leader's lease or found it gone, and the watch has had time to report that.
async fn until_ended(failure_detector: &mut Option<(Holder, AbortOnDropHandle<()>)>) {
    let Some((_, task)) = failure_detector else { return std::future::pending().await };
    if !task.is_finished()
        && let Err(error) = task.await
    {
        tracing::error!(%error, "the failure detector has failed; starting it again");
    }
    tokio::time::sleep(ALIVE_INTERVAL).await;
}

/// Waits for a change among the candidates; `false`: the watch has ended.
async fn next(watch: &mut Option<StoreWatch>) -> bool {
    match watch {
        None => std::future::pending().await,
        Some(watch) => match watch.next().await {
            Ok(WatchItem::Events(_) | WatchItem::Progress(_)) => true,
            Ok(WatchItem::Compacted) | Err(_) => false,
        },
    }
}
