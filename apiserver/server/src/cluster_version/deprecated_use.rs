//! Who has used an API version that a served release deprecates.
//!
//! An upgrade restarts every server just before its rehearsal, so the servers also keep one list in the store (ADR 187). A client is
//! added to it within seconds, and its time is then renewed once an hour.

use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::store::{Compare, Outcome, Txn};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{Release, Status};
use xebec_apiserver_core::{User, warnings};

static REQUESTED: xebec_metrics::Gauge = xebec_metrics::Gauge::new(
    "apiserver_requested_deprecated_apis",
    "1 for each deprecated API that a client has used",
);

/// Upstream's policy: a beta version is removed so many releases after its deprecation.
const RELEASES_UNTIL_REMOVAL: u32 = 3;
/// Below the store's prefix. The value is a JSON list of [`LastRequest`].
const KEY: &str = "deprecatedrequests";
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure, such as that of a full store.
const RETRY: Duration = Duration::from_secs(60);
const RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// Long enough for a monthly job.
const RETENTION: SignedDuration = SignedDuration::from_hours(35 * 24);
/// Beyond this, the client that has been silent for longest is forgotten.
const CLIENTS_MAX: usize = 256;
/// Of a user's name or a user agent.
const TEXT_BYTES_MAX: usize = 128;
/// Xebec's own: they keep Endpoints, or follow discovery and so use every API that is served.
const CONTROLLERS: [&str; 6] = [
    "system:kube-controller-manager",
    "system:serviceaccount:kube-system:endpoint-controller",
    "system:serviceaccount:kube-system:endpointslicemirroring-controller",
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
    "system:serviceaccount:kube-system:resourcequota-controller",
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Client {
    api: String,
    deprecated_in: String,
    user: String,
    user_agent: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastRequest {
    #[serde(flatten)]
    client: Client,
    last_request: Timestamp,
}

/// The time of each client's last request.
#[derive(Clone, Default)]
struct Clients(BTreeMap<Client, Timestamp>);

impl Clients {
    fn add(&mut self, client: Client, time: Timestamp) {
        let last = self.0.entry(client).or_insert(time);
        *last = time.max(*last);

        if self.0.len() > CLIENTS_MAX
            && let Some(oldest) = self.0.iter().min_by_key(|(_, time)| **time).map(|(client, _)| client.clone())
        {
            self.0.remove(&oldest);
        }
    }

    /// Whether `saved` lacks a client, or has an outdated time of one.
    fn is_ahead_of(&self, saved: &Self) -> bool {
        let is_saved = |(client, time): (&Client, &Timestamp)| {
            saved.0.get(client).is_some_and(|saved| time.duration_since(*saved) < RENEWAL_INTERVAL)
        };
        !self.0.iter().all(is_saved)
    }

    /// These and the stored ones, without those that have been silent for too long.
    fn with_stored(mut self, stored: Vec<LastRequest>, now: Timestamp) -> Vec<LastRequest> {
        for LastRequest { client, last_request } in stored {
            self.add(client, last_request);
        }

        let recent = self.0.into_iter().filter(|(_, time)| now.duration_since(*time) < RETENTION);
        recent.map(|(client, last_request)| LastRequest { client, last_request }).collect()
    }
}

/// The clients of this server since it started.
#[derive(Default)]
pub struct DeprecatedUse(Mutex<Clients>);

impl DeprecatedUse {
    /// Notes a request, if its resource's version is deprecated in any release.
    pub fn record(&self, served: &ServedResource, subresource: &str, user: &User, user_agent: &str, now: Timestamp) {
        let in_every_release = warnings::of_resource(&served.api.group, &served.api.plural).map(|_| Release::OLDEST);
        let Some(deprecated_in) = served.lifecycle.deprecated.or(in_every_release) else { return };
        // Agents, and commands such as `xebec status`, are upgraded with the masters.
        if CONTROLLERS.contains(&user.name.as_str()) || user.node_name().is_some() || user_agent.starts_with("xebec-") {
            return;
        }

        let removal = served.lifecycle.deprecated.map(|release| release.minor() + RELEASES_UNTIL_REMOVAL);
        let removed_release = removal.map(|minor| format!("1.{minor}")).unwrap_or_default();
        // A subresource that is made up must add no series.
        let subresource = if served.api.subresource(subresource).is_some() { subresource } else { "" };
        let labels = [
            ("group", &*served.api.group),
            ("removed_release", &removed_release),
            ("resource", &served.api.plural),
            ("subresource", subresource),
            ("version", &served.descriptor.gvk.version),
        ];
        REQUESTED.set(&labels, 1.0);

        let short = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let api = format!("{} {}", served.descriptor.gvk.api_version(), served.api.plural);
        let client = Client {
            api,
            deprecated_in: deprecated_in.to_string(),
            user: short(&user.name),
            user_agent: short(user_agent),
        };
        self.0.lock().add(client, Timestamp::from_second(now.as_second()).unwrap_or(now));
    }

    /// The clients of all servers. Another's newest may be missing for some seconds.
    pub async fn report(&self, objects: &Objects) -> Result<Vec<LastRequest>, Status> {
        let (stored, _) = read(objects).await?;
        Ok(self.0.lock().clone().with_stored(stored, Timestamp::now()))
    }

    /// Runs until it is dropped.
    pub async fn keep_saved(self: Arc<Self>, objects: Arc<Objects>) {
        let mut saved = Clients::default();
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            if !self.0.lock().is_ahead_of(&saved) {
                continue;
            }

            let own = self.0.lock().clone();
            match save(&objects, own.clone()).await {
                Ok(Outcome::Committed(_)) => saved = own,
                // Another server has just written.
                Ok(Outcome::Failed(_)) => {}
                Err(status) => {
                    tracing::warn!(error = status.message, "failed to save the clients of deprecated APIs; retrying");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}

/// The stored list and its revision. One that cannot be parsed counts as empty, and is replaced.
async fn read(objects: &Objects) -> Result<(Vec<LastRequest>, i64), Status> {
    let (found, _) = objects.store.get(&objects.path(KEY)).await?;
    let Some(found) = found else { return Ok((Vec::new(), 0)) };
    Ok((serde_json::from_slice(&found.value).unwrap_or_default(), found.mod_revision))
}

async fn save(objects: &Objects, own: Clients) -> Result<Outcome, Status> {
    let (stored, mod_revision) = read(objects).await?;
    let merged = serde_json::json!(own.with_stored(stored, Timestamp::now())).to_string();

    let key = objects.path(KEY);
    let checks = vec![Compare::Unchanged { key: key.clone(), mod_revision }];
    Ok(objects.store.commit(&Txn { checks, puts: vec![(key, merged.into())], ..Txn::default() }).await?)
}
