//! What lies between the control loops and the API server: delays, lost messages and the fence.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::{Stream, stream};
use http::{Method, Request};
use http_body_util::BodyExt;
use kube::client::Body;
use parking_lot::Mutex;
use tokio::{sync::mpsc, time};
use tokio_util::sync::CancellationToken;
use xebec_api::Status;
use xebec_store_rng::SeededRng;

use super::standby::{Role, STALLS};
use crate::api::{
    Api,
    http::{self as server, Reply},
    watch::Event,
};
use crate::driver::backlog;

/// The longest delay of a watch event, unless a standby's watch stalls.
pub const LAG_MAX: Duration = Duration::from_secs(4);
/// The longest delay of a request, and of its response.
pub const LATENCY_MAX: Duration = Duration::from_millis(200);
/// Longer than the controllers take for one step, also with slow messages.
const SLOW_SCHEDULER_DELAY: Duration = Duration::from_millis(1500);

/// How often each fault happens, in percent of the events or requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    lagging_event: u64,
    slow_event: u64,
    expired_watch: u64,
    stalled_watch: u64,
    slow_message: u64,
    lost_message: u64,
    change_of_leader: u64,
    /// Not a share: whether every write of the scheduler is late.
    has_slow_scheduler: bool,
}

impl Faults {
    /// In turn: no delays, slow messages and events, and also events that lag for longer than the scheduler's back-off.
    /// In every other timing the controllers outrun the scheduler, as the stock ones do beside a backlog.
    pub fn delays(timing: u64) -> Self {
        let slow = Self { slow_message: 30, slow_event: 30, ..Self::default() };
        let delays = match timing % 3 {
            0 => Self::default(),
            1 => slow,
            _ => Self { lagging_event: 30, ..slow },
        };
        Self { has_slow_scheduler: !timing.is_multiple_of(2), ..delays }
    }

    /// Each fault is absent from some runs, since one can hide what another shows.
    pub fn random(rng: &mut SeededRng, stalls: &mut SeededRng) -> Self {
        Self {
            lagging_event: *rng.pick(&[0, 5, 20, 50]),
            slow_event: *rng.pick(&[0, 30]),
            expired_watch: *rng.pick(&[0, 0, 2]),
            stalled_watch: *stalls.pick(&[0, 3, 10, 30]),
            slow_message: *rng.pick(&[0, 5, 20]),
            lost_message: *rng.pick(&[0, 2, 6]),
            change_of_leader: *rng.pick(&[0, 1, 3]),
            has_slow_scheduler: false,
        }
    }
}

#[derive(Clone)]
pub struct Network {
    api: Api,
    rng: Arc<Mutex<SeededRng>>,
    faults: Arc<Mutex<Faults>>,
    /// The store's revision at each election, and what ends the latest term.
    terms: Arc<Mutex<(Vec<u64>, CancellationToken)>>,
}

impl Network {
    pub fn new(api: &Api, rng: SeededRng) -> Self {
        Self { api: Arc::clone(api), rng: Arc::new(Mutex::new(rng)), faults: Arc::default(), terms: Arc::default() }
    }

    pub fn set_faults(&self, faults: Faults) {
        *self.faults.lock() = faults;
    }

    /// Records an election, and returns what ends its term.
    pub fn begin_term(&self) -> CancellationToken {
        let (elections, term) = &mut *self.terms.lock();
        elections.push(self.api.lock().revision);
        *term = CancellationToken::new();
        term.clone()
    }

    pub fn change_leader(&self) {
        self.terms.lock().1.cancel();
    }

    /// The store's revision at each election. Its time would not tell on which side a write of the same instant lies.
    pub fn elections(&self) -> Vec<u64> {
        self.terms.lock().0.clone()
    }

    fn happens(&self, fault: fn(&Faults) -> u64) -> bool {
        self.rng.lock().percent(fault(&self.faults.lock()))
    }

    /// Up to `longest` if the fault happens, and otherwise a few milliseconds, which let concurrent requests overtake each other.
    fn delay(&self, fault: fn(&Faults) -> u64, longest: Duration) -> Duration {
        let longest = if self.happens(fault) { longest.as_millis() as u64 } else { 4 };
        Duration::from_millis(self.rng.lock().within(0, longest))
    }

    /// A client whose writes are rejected once `term` is cancelled. A fault may cancel it after any write.
    pub fn client(&self, name: &str, role: &Arc<Role>, term: &CancellationToken) -> kube::Client {
        let connection = Arc::new(Connection { network: self.clone(), name: name.to_owned(), term: term.clone() });
        let role = Arc::clone(role);
        let service = tower::service_fn(move |request: Request<Body>| {
            let stream = WatchStream {
                network: connection.network.clone(),
                role: Arc::clone(&role),
                path: request.uri().path().to_owned(),
            };
            let connection = Arc::clone(&connection);
            async move {
                let reply = connection.exchange(request).await;
                Ok::<_, Infallible>(server::response(reply, |events| stream.deliver(events)))
            }
        });
        kube::Client::new(service, "default")
    }
}

/// One watch of one master.
struct WatchStream {
    network: Network,
    role: Arc<Role>,
    path: String,
}

impl WatchStream {
    /// An event that lags holds up the later ones of its watch, and of no other.
    fn deliver(self, events: mpsc::Receiver<Event>) -> impl Stream<Item = Event> + use<> {
        stream::unfold(Some((self, events)), async |watch| {
            let (stream, mut events) = watch?;
            let event = events.recv().await?;
            stream.delay(&event).await;

            if stream.network.happens(|faults| faults.expired_watch) {
                return Some((Event::expired(), None));
            }
            Some((event, Some((stream, events))))
        })
    }

    async fn delay(&self, event: &Event) {
        let Self { network, role, path } = self;
        if role.is_standby() && !role.is_stalled(path) && network.happens(|faults| faults.stalled_watch) {
            role.stall(path, *network.rng.lock().pick(&STALLS));
        }
        role.until_delivered(path).await;

        let lag = network.delay(|faults| faults.lagging_event, LAG_MAX);
        let latency = network.delay(|faults| faults.slow_event, LATENCY_MAX);
        time::sleep_until(event.written_at + lag.max(latency)).await;
    }
}

struct Connection {
    network: Network,
    name: String,
    term: CancellationToken,
}

impl Connection {
    async fn exchange(&self, request: Request<Body>) -> Result<Reply, Status> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(|error| Status::bad_request(error.to_string()))?.to_bytes();
        let is_write = head.method != Method::GET;

        // The features never change in a run, and draws for their polls would change what each kept seed leads to.
        if head.uri.path() == xebec_client::features::PATH {
            return server::handle(&self.network.api, &self.name, &head, &body).await;
        }

        if is_write && self.name == "scheduler" && self.network.faults.lock().has_slow_scheduler {
            time::sleep(SLOW_SCHEDULER_DELAY).await;
        }
        self.travel().await?;
        if is_write && self.term.is_cancelled() {
            return Err(Status::service_unavailable("fencing token is stale"));
        }

        let reply = server::handle(&self.network.api, &self.name, &head, &body).await;
        // Each leader reports on the whole backlog, so with those writes no term would outlast its first milliseconds.
        let may_end_term = is_write && !backlog::is_addressed(head.uri.path());
        if may_end_term && self.network.happens(|faults| faults.change_of_leader) {
            self.term.cancel();
        }

        self.travel().await?;
        reply
    }

    async fn travel(&self) -> Result<(), Status> {
        time::sleep(self.network.delay(|faults| faults.slow_message, LATENCY_MAX)).await;
        if self.network.happens(|faults| faults.lost_message) {
            return Err(Status::timeout("the message was lost", 0));
        }
        Ok(())
    }
}
