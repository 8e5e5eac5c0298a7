//! The quiet tenant and the administrator. They do not retry a request, and follow a master's restart as the product's clients do.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    time::{Duration, Instant},
};

use anyhow::Result;
use futures::future::join_all;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    api::{Api, JSON, MERGE},
    objects,
};

const PAUSE: Duration = Duration::from_millis(200);
const CONFIG_MAPS: &str = "/api/v1/namespaces/quiet/configmaps";
/// The quiet tenant's collections of the resources that the careless one fills.
const COLLECTIONS: [&str; 5] = [
    CONFIG_MAPS,
    "/api/v1/namespaces/quiet/secrets",
    "/api/v1/namespaces/quiet/pods",
    "/api/v1/namespaces/quiet/events",
    "/apis/example.com/v1/namespaces/quiet/queues",
];
const ADMINISTRATORS_READS: [&str; 2] = ["/api/v1/nodes", "/api/v1/namespaces"];

pub struct Bystanders<'a> {
    quiet: Api,
    administrator: Api,
    is_restarting: &'a Cell<bool>,
}

/// What they have met in one phase.
#[derive(Default)]
pub struct Seen {
    /// Of all requests, the failed ones too.
    pub latencies: Vec<Duration>,
    pub errors: Vec<String>,
    pub cut_watches: Vec<String>,
}

impl<'a> Bystanders<'a> {
    pub async fn new(quiet: Api, administrator: Api, is_restarting: &'a Cell<bool>) -> Result<Self> {
        quiet.create(CONFIG_MAPS, objects::named("v1", "ConfigMap", "state").to_string()).await?;
        Ok(Self { quiet, administrator, is_restarting })
    }

    pub async fn work(&self, seen: &mut Seen) -> Infallible {
        let seen = &RefCell::new(seen);
        let read = async |api: &Api, path| repeat(seen, async || api.download(path, JSON).await.map(drop)).await;
        let write = async || {
            let change = json!({"data": {"at": jiff::Timestamp::now().to_string()}});
            self.quiet.patch(&format!("{CONFIG_MAPS}/state"), MERGE, change.to_string()).await
        };

        let (never, ..) = tokio::join!(
            repeat(seen, write),
            join_all(COLLECTIONS.map(|path| read(&self.quiet, path))),
            join_all(ADMINISTRATORS_READS.map(|path| read(&self.administrator, path))),
            join_all(COLLECTIONS.map(|path| self.watch(path, seen))),
        );
        never
    }

    async fn watch(&self, path: &str, seen: &RefCell<&mut Seen>) -> Infallible {
        loop {
            let ended = self.quiet.download(&format!("{path}?watch=1&timeoutSeconds=86400"), JSON).await;
            if !self.is_restarting.get() {
                let reason =
                    ended.map_or_else(|error| format!("{error:#}"), |_| format!("the watch of {path} has ended"));
                seen.borrow_mut().cut_watches.push(dated(&reason));
            }
            sleep(PAUSE).await;
        }
    }
}

async fn repeat(seen: &RefCell<&mut Seen>, request: impl AsyncFn() -> Result<()>) -> Infallible {
    loop {
        let sent = Instant::now();
        let result = request().await;

        seen.borrow_mut().latencies.push(sent.elapsed());
        seen.borrow_mut().errors.extend(result.err().map(|error| dated(&format!("{error:#}"))));
        sleep(PAUSE).await;
    }
}

/// So that it can be found in the masters' logs.
fn dated(text: &str) -> String {
    format!("{} {text}", jiff::Timestamp::now().strftime("%T"))
}
