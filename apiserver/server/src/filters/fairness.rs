//! API Priority and Fairness: a request waits here for a seat of its priority level.

use super::max_in_flight::MaxInFlight;
use crate::backlog::Backlog;
use crate::flags::Flags;
use crate::http::{Charge, FairThrottle, Reply, Throttle};
use arc_swap::ArcSwap;
use http::HeaderValue;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use xebec_api::{Status, meta};
use xebec_apiserver_core::flow_control::{Admitted, Configuration, Dispatcher, Seat};
use xebec_apiserver_core::rbac::Attributes;
use xebec_apiserver_core::request::RequestInfo;
use xebec_apiserver_core::{SYSTEM_MASTERS, User};

/// Longest wait for a seat: a quarter of the default request timeout, as upstream.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(15);

/// Where a request's handler waits for a CPU.
#[derive(Clone, Copy)]
enum Line {
    /// Nowhere: a late renewal would cost a leadership.
    LeaderElection,
    /// Apart from the others, so that neither heartbeats nor other requests can take all of the CPU time.
    Heartbeats,
    /// First behind the same user's other requests.
    OfUser(usize),
}

type Waiter = oneshot::Sender<Occupied>;
type Shared = Arc<Mutex<Dispatcher<Waiter>>>;

/// The server's seats and queues.
pub struct Fairness {
    configuration: ArcSwap<Configuration>,
    dispatcher: Shared,
    throttle: Arc<FairThrottle>,
    heartbeat_throttle: Throttle,
    /// Replaces the dispatcher under `--enable-priority-and-fairness=false`.
    max_in_flight: Option<MaxInFlight>,
}

/// A seat, which is released when this is dropped, also if the request was cancelled meanwhile.
struct Occupied(Option<Seat>, Shared);

/// A request's permission to execute.
pub struct Permit {
    _slot: Option<OwnedSemaphorePermit>,
    _seat: Option<Occupied>,
    line: Line,
    /// The uids of its FlowSchema and PriorityLevelConfiguration.
    uids: [Option<HeaderValue>; 2],
}

impl Fairness {
    /// The default configuration, until the stored one is read.
    pub fn new(flags: &Flags) -> Self {
        let seats = flags.max_requests_inflight + flags.max_mutating_requests_inflight;
        let max_in_flight = (!flags.enable_priority_and_fairness).then(|| MaxInFlight::new(flags));

        let configuration = Configuration::new(Vec::new(), Vec::new());
        let mut dispatcher = Dispatcher::new(seats.max(1));
        dispatcher.configure(configuration.levels());

        let configuration = ArcSwap::from_pointee(configuration);
        let dispatcher = Arc::new(Mutex::new(dispatcher));
        Self {
            configuration,
            dispatcher,
            throttle: Arc::default(),
            heartbeat_throttle: Throttle::default(),
            max_in_flight,
        }
    }

    /// Puts another configuration into effect.
    pub fn configure(&self, configuration: Configuration) {
        let mut dispatcher = self.dispatcher.lock();
        let seated = dispatcher.configure(configuration.levels());
        self.configuration.store(Arc::new(configuration));
        drop(dispatcher);

        hand_over(&self.dispatcher, seated);
    }

    /// Requests executing and waiting, by priority level.
    pub fn usage(&self) -> Vec<(String, usize, usize)> {
        self.dispatcher
            .lock()
            .usage()
            .map(|(level, executing, waiting)| (level.to_owned(), executing, waiting))
            .collect()
    }

    /// Each priority level's share of the seats.
    pub fn nominal_seats(&self) -> Vec<(String, usize)> {
        self.dispatcher.lock().nominal_seats().map(|(level, seats)| (level.to_owned(), seats)).collect()
    }

    /// Waits for a seat. Proxied requests take none: they may last for hours and cost the server little.
    ///
    /// # Errors
    /// 429 if the level's queue is full, or no seat becomes free in time.
    pub async fn admit(&self, info: &RequestInfo, user: &User, is_proxied: bool) -> Result<Permit, Status> {
        let of_user = Line::OfUser(self.throttle.line_of(&user.name, info.resource == "events"));
        if is_proxied {
            return Ok(Permit::without_seat(of_user));
        }

        let configuration = self.configuration.load_full();
        let class = configuration.classify(&Attributes::of_request(user, info));
        let line = match meta::name(class.level) {
            "leader-election" => Line::LeaderElection,
            "node-high" => Line::Heartbeats,
            _ => of_user,
        };
        let rejected = || Status::too_many_requests("Too many requests, please try again later.", 1);

        if let Some(limits) = &self.max_in_flight {
            let slot = limits.try_acquire(&info.verb).ok();
            if slot.is_none() && !user.in_group(SYSTEM_MASTERS) {
                return Err(rejected());
            }
            return Ok(Permit { _slot: slot, ..Permit::without_seat(line) });
        }

        let uid = |object| HeaderValue::from_str(meta::uid(object)).ok().filter(|uid| !uid.is_empty());
        let mut receiver = None;
        let waiter = || {
            let (sender, seat) = oneshot::channel();
            receiver = Some(seat);
            sender
        };
        let admitted =
            self.dispatcher.lock().arrive(meta::name(class.level), class.flow, waiter, |one| !one.is_closed());

        let seat = match (admitted, receiver) {
            (Admitted::Exempt, _) => None,
            (Admitted::Seated(seat), _) => Some(Occupied(Some(seat), Arc::clone(&self.dispatcher))),
            (Admitted::Queued, Some(receiver)) => {
                let seat = tokio::time::timeout(QUEUE_WAIT_MAX, receiver).await;
                Some(seat.ok().and_then(Result::ok).ok_or_else(rejected)?)
            }
            _ => return Err(rejected()),
        };

        Ok(Permit { _slot: None, _seat: seat, line, uids: [uid(class.schema), uid(class.level)] })
    }

    /// Runs a request's handler. When the CPUs are busy, elections and the server's own tasks go first.
    pub async fn execute<F: Future>(
        &self,
        permit: &Permit,
        backlog: Option<&Backlog>,
        handler: Pin<&mut F>,
    ) -> F::Output {
        match permit.line {
            Line::LeaderElection => handler.await,
            Line::Heartbeats => self.heartbeat_throttle.run_in(backlog, handler).await,
            Line::OfUser(line) => self.throttle.run(line, backlog, handler).await,
        }
    }

    /// Adds upstream's headers that say how the request was classified. Releases the seat, unless the body is still to be encoded.
    pub fn finish(&self, mut permit: Permit, reply: &mut Reply) {
        let names = ["x-kubernetes-pf-flowschema-uid", "x-kubernetes-pf-prioritylevel-uid"];
        for (name, uid) in names.into_iter().zip(std::mem::take(&mut permit.uids)) {
            if let Some(uid) = uid {
                reply.headers_mut().insert(name, uid);
            }
        }

        if let Some(charge) = reply.extensions_mut().remove::<Charge>() {
            if let Line::OfUser(line) = permit.line {
                charge.queue_in(&self.throttle, line);
            }
            charge.hold_seat(permit);
        }
    }
}

impl Permit {
    fn without_seat(line: Line) -> Self {
        Self { _slot: None, _seat: None, line, uids: [None, None] }
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        if let Some(seat) = self.0.take() {
            let seated = self.1.lock().release(seat);
            hand_over(&self.1, seated);
        }
    }
}

/// Gives waiters their seats. The seat of one that gave up goes to the next, in a loop and not by recursion through
/// `drop`: thousands may have given up.
fn hand_over(dispatcher: &Shared, mut seated: Vec<(Waiter, Seat)>) {
    while let Some((waiter, seat)) = seated.pop() {
        if let Err(mut unwanted) = waiter.send(Occupied(Some(seat), Arc::clone(dispatcher)))
            && let Some(seat) = unwanted.0.take()
        {
            seated.extend(dispatcher.lock().release(seat));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, Command, FromArgMatches as _};
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn elections_and_heartbeats_run_while_other_requests_hold_every_place() {
        let command = Flags::augment_args(Command::new("apiserver").no_binary_name(true));
        let matches = command.get_matches_from(["--client-ca-file=c", "--etcd-servers=s"]);
        let fairness = Fairness::new(&Flags::from_arg_matches(&matches).unwrap());
        let request = async |line| fairness.execute(&Permit::without_seat(line), None, pin!(async {})).await;
        let runs = async |line| tokio::time::timeout(QUEUE_WAIT_MAX, request(line)).await.is_ok();

        // Polled only once, so they keep their places.
        let mut backlog: Vec<_> = (0..10_000).map(|_| Box::pin(request(Line::OfUser(0)))).collect();
        for waiting in &mut backlog {
            assert!(futures::poll!(tokio::task::unconstrained(waiting)).is_pending());
        }

        assert!(!runs(Line::OfUser(1)).await);
        assert!(runs(Line::Heartbeats).await);
        assert!(runs(Line::LeaderElection).await);
    }
}
