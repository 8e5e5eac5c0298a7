//! One candidate's campaign, as long as its connection lasts.

use super::Fence;
use super::failure_detector::revoke_when_server_exits;
use super::fence::Holder;
use super::renewals::Renewals;
use crate::store::{Compare, Kv, LeaseHold, Outcome, Store, StoreError, StoreWatch, Txn, WatchItem, prefix_end};
use serde::Serialize;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// TTL of a candidate's lease, in seconds.
pub(super) const LEASE_SECONDS: i64 = 2;
/// Interval of `alive` lines; clients tolerate three missing ones.
const ALIVE_INTERVAL: Duration = Duration::from_millis(400);
/// Age at which a waiting candidate's lease is renewed. A leader's is renewed at every tick: it has more to lose.
const RENEW_AFTER: Duration = Duration::from_millis(600);
const LEASE: Duration = Duration::from_secs(LEASE_SECONDS.unsigned_abs());
/// Time that a read of the candidates may take.
const READ_TIMEOUT: Duration = Duration::from_millis(700);
/// Interval at which a waiting candidate reads the election itself, in case its watch has stalled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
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
#[derive(Clone, Debug)]
pub struct Candidacy {
    /// The election's name.
    pub name: String,
    /// The candidate's identity.
    pub identity: String,
    /// This API server's address, which the other servers' failure detectors probe while the candidate leads.
    pub server: SocketAddr,
}

/// Campaigns until leadership is lost or the receiver of `lines` is gone; then the lease is revoked, so that the next
/// candidate is elected at once.
pub async fn campaign(store: Arc<Store>, candidacy: Candidacy, lines: mpsc::Sender<Line>, stop: CancellationToken) {
    let Candidacy { name, identity, .. } = &candidacy;
    if lines.send(Line::Campaigning).await.is_err() {
        return;
    }

    // Counted from before the request, so that the lease never expires in the store earlier than here.
    let asked = Instant::now();
    let lease = tokio::select! {
        () = lines.closed() => return,
        lease = store.lease_grant(LEASE_SECONDS) => lease,
    };
    let lease = match lease {
        Ok(lease) => lease,
        Err(error) => {
            tracing::warn!(election = name, identity, %error, "failed to grant an election lease");
            finish(&lines);
            return;
        }
    };

    let mut candidate = Candidate {
        store: &store,
        candidacy: &candidacy,
        lease,
        renewals: Renewals::since(asked),
        last_read: asked,
        fence: None,
        failure_detector: None,
    };
    let ended = tokio::select! {
        () = stop.cancelled() => Ok(()),
        ended = candidate.run(&lines) => ended,
    };
    match ended {
        Ok(()) => tracing::debug!(election = name, identity, "candidate left the election"),
        Err(error) => tracing::warn!(election = name, identity, %error, "leadership lost"),
    }

    // `lost` is sent before the lease is revoked: the client must stop its work before another can be elected.
    finish(&lines);
    if let Err(error) = store.lease_revoke(lease.id).await {
        tracing::debug!(election = name, %error, "failed to revoke an election lease; it will expire");
    }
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
    renewals: Renewals,
    last_read: Instant,
    fence: Option<Fence>,
    /// The failure detector for the leader's API server, if that is another one.
    failure_detector: Option<(Holder, AbortOnDropHandle<()>)>,
}

/// The campaigns of a process tick together, so that the store confirms their renewals in one round.
fn ticks() -> Interval {
    static BEGINNING: LazyLock<Instant> = LazyLock::new(Instant::now);
    let since = BEGINNING.elapsed().as_micros() % ALIVE_INTERVAL.as_micros();
    let since = Duration::from_micros(u64::try_from(since).unwrap_or_default());
    let mut ticks = tokio::time::interval_at(Instant::now() + (ALIVE_INTERVAL - since), ALIVE_INTERVAL);
    // After a delay the ticks keep their phase.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

impl Candidate<'_> {
    async fn run(&mut self, lines: &mpsc::Sender<Line>) -> Result<(), StoreError> {
        let Candidacy { name, identity, server } = self.candidacy;
        let key = Fence::candidate_key(name, self.lease.id);
        let enter = Txn {
            checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: 0 }],
            puts: vec![(key.clone(), Holder::value(identity, *server))],
            lease: self.lease.id,
            ..Txn::default()
        };
        let create_revision = match self.store.commit(&enter).await? {
            Outcome::Committed(revision) => revision,
            Outcome::Failed(_) => return Err(StoreError::Refused("the candidate's key exists".into())),
        };

        let fence = Fence { key, create_revision };
        let mut watch = self.store.watch(&Fence::prefix(name), create_revision + 1).await.ok();
        if !self.check_leader(&fence, lines).await? {
            return Ok(());
        }

        let mut ticks = ticks();
        loop {
            tokio::select! {
                () = lines.closed() => return Ok(()),
                _ = ticks.tick() => {
                    if !self.tick(lines)? {
                        return Ok(());
                    }
                    let had_no_watch = watch.is_none();
                    if had_no_watch {
                        watch = self.store.watch(&Fence::prefix(name), create_revision + 1).await.ok();
                    }
                    // Leading ends with the key, which the lease guards and the watch reports.
                    let is_due = had_no_watch || self.last_read.elapsed() >= POLL_INTERVAL;
                    if self.fence.is_some() || !is_due {
                        continue;
                    }
                }
                changed = next(&mut watch) => {
                    if !changed {
                        watch = None;
                        continue;
                    }
                }
            }

            if !self.check_leader(&fence, lines).await? {
                return Ok(());
            }
        }
    }

    /// Renews the lease if that is due, and sends a heartbeat; `false` if the client has disconnected.
    fn tick(&mut self, lines: &mpsc::Sender<Line>) -> Result<bool, StoreError> {
        let age = self.renewals.age()?;
        if age >= LEASE {
            return Err(StoreError::Unavailable("the lease could not be renewed in time".into()));
        }

        if self.fence.is_some() || age >= RENEW_AFTER {
            let store = Arc::clone(self.store);
            let id = self.lease.id;
            self.renewals.start(async move { store.lease_renew(id, LEASE).await });
        }
        Ok(lines.try_send(Line::Alive).is_ok())
    }

    /// Reads who leads; `false` if the client has disconnected.
    async fn check_leader(&mut self, ours: &Fence, lines: &mpsc::Sender<Line>) -> Result<bool, StoreError> {
        let prefix = Fence::prefix(&self.candidacy.name);
        let end = prefix_end(prefix.as_bytes());
        let listed = self.store.list(prefix.as_bytes(), &end, CANDIDATES_MAX, 0);
        let Ok(Ok(page)) = tokio::time::timeout(READ_TIMEOUT, listed).await else { return Ok(true) };
        self.last_read = Instant::now();

        let Some(leader) = page.kvs.iter().min_by_key(|kv| kv.create_revision) else {
            return Err(StoreError::Refused("the candidate's key is gone".into()));
        };
        if !page.kvs.iter().any(|kv| kv.create_revision == ours.create_revision) {
            return Err(StoreError::Refused("the candidate's key is gone".into()));
        }

        if leader.create_revision != ours.create_revision {
            self.monitor_leader(leader);
            return Ok(true);
        }

        self.failure_detector = None;
        if self.fence.is_some() {
            return Ok(true);
        }

        self.fence = Some(ours.clone());
        tracing::info!(election = self.candidacy.name, fence = ours.token(), "leader elected");
        Ok(lines.send(Line::Leading { fence: ours.token() }).await.is_ok())
    }

    /// Starts a failure detector for the leader's API server, unless one runs or the leader campaigns through this server.
    fn monitor_leader(&mut self, leader: &Kv) {
        let holder = Holder::of(leader).filter(|holder| holder.server != self.candidacy.server);
        if self.failure_detector.as_ref().map(|(watched, _)| *watched) == holder {
            return;
        }

        let begin = |holder| tokio::spawn(revoke_when_server_exits(Arc::clone(self.store), holder));
        self.failure_detector = holder.map(|holder| (holder, AbortOnDropHandle::new(begin(holder))));
    }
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
