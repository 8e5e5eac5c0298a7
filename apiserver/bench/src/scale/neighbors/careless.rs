//! What the careless tenant does. It needs no more than the role `admin` in its namespace.

use std::{
    convert::Infallible,
    fmt,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::ValueEnum;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::{runtime::Runtime, time::sleep};
use xebec_client::Connection;
use xebec_store_rng::SeededRng;

use super::Flags;
use crate::{
    api::{Api, JSON, MERGE, drain, has_status},
    load::{self, Length},
    objects,
};

const LARGE_BYTES: usize = 1_000_000;
/// Requests in flight while it fills a collection, and in a hot loop.
const LARGE_WRITERS: usize = 4;
const SMALL_WRITERS: usize = 32;
/// What the informers list, and what the stalled readers do.
const LISTED_PODS: usize = 3000;
const STALLED_LIST_OBJECTS: usize = 50;
const STALLED_READERS: usize = 200;
const ROLE_RULES: usize = 10_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RELIST_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Phase {
    LargeSecrets,
    LargeConfigMaps,
    LargePods,
    LargeCustomResources,
    SmallObjects,
    UntilRefused,
    /// Each takes far more memory than it is stored in
    RolesUntilRefused,
    /// They list at `resourceVersion=0`, and then watch
    ListingInformers,
    /// They watch with `sendInitialEvents`
    StreamingInformers,
    StalledReaders,
    HotLoop,
    EventFlood,
}

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

pub struct Tenant<'a> {
    connection: Connection,
    api: Api,
    pub namespace: String,
    flags: &'a Flags,
    /// [`LARGE_BYTES`] of text that hardly compresses.
    large: String,
    pub successes: Successes,
}

/// The requests of a load that have succeeded. A load of which none does tests nothing.
#[derive(Clone, Default)]
pub struct Successes(Arc<AtomicUsize>);

impl Successes {
    fn note<T>(&self, result: &Result<T>) {
        self.0.fetch_add(usize::from(result.is_ok()), Ordering::Relaxed);
    }

    pub fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// Threads for a load, which end when this is dropped. On the bystanders' threads, it would count as their latency.
struct OwnThreads(Option<Runtime>);

impl Drop for OwnThreads {
    fn drop(&mut self) {
        // A runtime must not be dropped inside another.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl<'a> Tenant<'a> {
    pub fn new(connection: Connection, namespace: String, flags: &'a Flags) -> Result<Self> {
        let mut rng = SeededRng::new(1);
        let bytes: Vec<u8> =
            std::iter::repeat_with(|| rng.next().to_le_bytes()).flatten().take(LARGE_BYTES / 4 * 3).collect();
        let large = STANDARD.encode(bytes);
        Ok(Self {
            api: Api(connection.client()?),
            connection,
            namespace,
            flags,
            large,
            successes: Successes::default(),
        })
    }

    /// Creates the phase's objects, all of which must be accepted.
    pub async fn prepare(&self, phase: Phase) -> Result<()> {
        let (count, writers) = match phase {
            Phase::LargeSecrets | Phase::LargeConfigMaps | Phase::LargePods | Phase::LargeCustomResources => {
                (self.flags.large_objects, LARGE_WRITERS)
            }
            Phase::SmallObjects => (self.flags.small_objects, SMALL_WRITERS),
            Phase::ListingInformers | Phase::StreamingInformers => (LISTED_PODS, SMALL_WRITERS),
            Phase::StalledReaders => (STALLED_LIST_OBJECTS, LARGE_WRITERS),
            Phase::HotLoop => (1, 1),
            Phase::EventFlood => return Ok(()),
            Phase::UntilRefused | Phase::RolesUntilRefused => return self.fill_until_refused(phase).await,
        };

        let path = &self.collection(phase);
        let create = async |_, number| self.api.create_with_retries(path, self.object(phase, number)).await;
        load::drive(writers, Length::Requests(count), create).await.map(drop)
    }

    async fn fill_until_refused(&self, phase: Phase) -> Result<()> {
        let path = &self.collection(phase);
        let create = async |_, number| self.api.create(path, self.object(phase, number)).await;

        // Several such Roles at once exceed one user's memory for requests in flight.
        let writers = if phase == Phase::RolesUntilRefused { 1 } else { LARGE_WRITERS };

        match load::drive(writers, Length::Requests(self.flags.memory_mib.try_into()?), create).await {
            Ok(_) => bail!("as many objects were accepted as a master has megabytes"),
            Err(error) if has_status(&error, StatusCode::FORBIDDEN) && error.to_string().contains("may not grow") => {
                Ok(())
            }
            Err(error) => Err(error.context("the refusal does not name its cause")),
        }
    }

    /// Runs until it is dropped. The tenant's own errors do not count.
    pub async fn load(&self, phase: Phase) -> Result<Infallible> {
        let path = &self.collection(phase);
        match phase {
            Phase::ListingInformers | Phase::StreamingInformers => self.run_informers(phase).await,
            Phase::StalledReaders => {
                let clients = (0..STALLED_READERS).map(|_| Ok(Api(self.connection.separate().client()?)));
                let stall = async |api: Api| {
                    let unread = api.stream(path, JSON).await;
                    self.successes.note(&unread);
                    sleep(RELIST_PAUSE).await;
                };
                let clients: Vec<_> = clients.collect::<Result<_>>()?;
                self.repeat(STALLED_READERS, async |client, _| stall(clients[client].clone()).await).await
            }
            Phase::HotLoop => {
                let touch = async |_, number: usize| {
                    let change = json!({"data": {"round": number.to_string()}}).to_string();
                    self.successes.note(&self.api.patch(&format!("{path}/object-0"), MERGE, change).await);
                };
                self.repeat(LARGE_WRITERS, touch).await
            }
            Phase::EventFlood => {
                self.repeat(SMALL_WRITERS, async |_, number| {
                    self.successes.note(&self.api.create(path, self.object(phase, number)).await);
                })
                .await
            }
            _ => loop {
                self.successes.note(&self.api.download(path, JSON).await);
                sleep(RELIST_PAUSE).await;
            },
        }
    }

    async fn repeat(&self, clients: usize, request: impl AsyncFn(usize, usize)) -> Result<Infallible> {
        let request = async |client, number| {
            request(client, number).await;
            // A request may fail without ever waiting.
            tokio::task::yield_now().await;
            Ok(())
        };
        load::drive(clients, Length::Time(Duration::MAX), request).await?;
        pending().await
    }

    /// Each has a task and a connection of its own, and lists again whenever its watch ends.
    async fn run_informers(&self, phase: Phase) -> Result<Infallible> {
        let path = self.collection(phase);
        let runtime = Runtime::new()?;
        let handle = runtime.handle().clone();
        let _threads = OwnThreads(Some(runtime));

        for _ in 0..self.flags.informers {
            // A client has a task too.
            let _entered = handle.enter();
            let api = Api(self.connection.separate().client()?);
            let path = path.clone();
            let successes = self.successes.clone();
            handle.spawn(async move {
                loop {
                    inform(&api, &path, phase, &successes).await.ok();
                    sleep(RETRY_PAUSE).await;
                }
            });
        }

        let touch = async |_, number: usize| {
            let change = json!({"metadata": {"annotations": {"round": number.to_string()}}}).to_string();
            self.api.patch(&format!("{path}/object-0"), MERGE, change).await.ok();
            sleep(RETRY_PAUSE).await;
        };
        self.repeat(1, touch).await
    }

    fn collection(&self, phase: Phase) -> String {
        let (group, resource) = match phase {
            Phase::LargeSecrets | Phase::UntilRefused => ("api/v1", "secrets"),
            Phase::LargeConfigMaps | Phase::SmallObjects | Phase::StalledReaders | Phase::HotLoop => {
                ("api/v1", "configmaps")
            }
            Phase::LargePods | Phase::ListingInformers | Phase::StreamingInformers => ("api/v1", "pods"),
            Phase::LargeCustomResources => ("apis/example.com/v1", "queues"),
            Phase::RolesUntilRefused => ("apis/rbac.authorization.k8s.io/v1", "roles"),
            Phase::EventFlood => ("api/v1", "events"),
        };
        format!("/{group}/namespaces/{}/{resource}", self.namespace)
    }

    fn object(&self, phase: Phase, number: usize) -> String {
        let large = &self.large;
        let (api_version, kind, mut object) = match phase {
            Phase::LargeSecrets | Phase::UntilRefused => ("v1", "Secret", json!({"stringData": {"state": large}})),
            Phase::LargeConfigMaps | Phase::StalledReaders | Phase::HotLoop => {
                ("v1", "ConfigMap", json!({"data": {"state": large}}))
            }
            Phase::SmallObjects => ("v1", "ConfigMap", json!({"data": {"state": large[..200]}})),
            Phase::LargePods => ("v1", "Pod", pending_pod(large)),
            Phase::ListingInformers | Phase::StreamingInformers => ("v1", "Pod", pending_pod(&large[..200])),
            Phase::LargeCustomResources => (
                "example.com/v1",
                "Queue",
                json!({"spec": {"capacity": 1, "consumers": [], "options": {"state": large}}}),
            ),
            Phase::RolesUntilRefused => {
                let rule = |name: usize| json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"], "resourceNames": [name.to_string()]});
                (
                    "rbac.authorization.k8s.io/v1",
                    "Role",
                    json!({"rules": (0..ROLE_RULES).map(rule).collect::<Vec<_>>()}),
                )
            }
            Phase::EventFlood => {
                let about = json!({"kind": "Pod", "namespace": self.namespace, "name": "web"});
                ("v1", "Event", json!({"involvedObject": about, "reason": "BackOff", "message": large[..500]}))
            }
        };

        let named = objects::named(api_version, kind, &format!("object-{number}"));
        json_patch::merge(&mut object, &named);
        object.to_string()
    }
}

/// No node has its label, so that the scheduler keeps it.
fn pending_pod(value: &str) -> Value {
    let container =
        json!({"name": "main", "image": "images.example.com/idle:1", "env": [{"name": "STATE", "value": value}]});
    json!({"spec": {"nodeSelector": {"pool": "none"}, "containers": [container]}})
}

/// The generator decodes no list, so the first kind watches from the present instead of from its list's revision.
async fn inform(api: &Api, path: &str, phase: Phase, successes: &Successes) -> Result<()> {
    let is_streaming = phase == Phase::StreamingInformers;
    if !is_streaming {
        api.download(&format!("{path}?resourceVersion=0&limit=500"), JSON).await?;
    }

    let watch = format!("{path}?watch=1&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan");
    let events = api.stream(&format!("{watch}&sendInitialEvents={is_streaming}"), JSON).await;
    successes.note(&events);
    drain(events?).await.map(drop)
}
