//! The clients of a run, which all use the virtual IP.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, bail};
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval_at, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::record::{Rollout, SharedRecord, Write};
use crate::api::{ApiClient, Outcome};

/// The longest that a client that writes on schedule may wait, retries included.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The timeout of any request: the API server's own default.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const WRITE_PERIOD: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPLICAS: u32 = 2;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// How clients write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writers {
    /// Once a second, whether or not the last write was answered. A failed attempt is retried until [`WAIT_MAX`].
    OnSchedule,
    /// At most once a second, after the last answer. There are no retries.
    Waiting,
}

impl Writers {
    pub(super) fn count(self) -> u32 {
        match self {
            Self::OnSchedule => 8,
            Self::Waiting => 4,
        }
    }

    /// One client. It returns when its last write has ended after `stop`.
    pub(super) async fn run(self, index: u32, api: ApiClient, record: SharedRecord, stop: CancellationToken) {
        let mut ticks = interval_at(Instant::now() + WRITE_PERIOD * index / self.count(), WRITE_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut in_flight = JoinSet::new();

        for number in 0_u64.. {
            if stop.run_until_cancelled(ticks.tick()).await.is_none() {
                break;
            }

            in_flight.spawn(self.write(format!("write-{index}-{number}"), api.clone(), record.clone()));
            if self == Self::Waiting {
                in_flight.join_next().await;
            }
            while in_flight.try_join_next().is_some() {}
        }
        in_flight.join_all().await;
    }

    async fn write(self, name: String, api: ApiClient, record: SharedRecord) {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        let began = Instant::now();
        let deadline = began + if self == Self::Waiting { REQUEST_TIMEOUT } else { WAIT_MAX };
        let mut attempts = 0;

        let error = loop {
            attempts += 1;
            let error = match timeout_at(deadline, api.create(CONFIG_MAPS, &object)).await {
                // 409: an attempt whose answer was lost has created it.
                Ok(Outcome::Done(_) | Outcome::Refused(409, _)) => break None,
                Ok(Outcome::Refused(code, status)) => format!("{code}: {}", status["message"]),
                Ok(Outcome::Unknown(error)) => error,
                Err(_) => "no answer in time".to_owned(),
            };

            if self == Self::Waiting || Instant::now() + RETRY_PAUSE >= deadline {
                break Some(error);
            }
            sleep(RETRY_PAUSE).await;
        };
        record.lock().writes.push(Write { name, waited: began.elapsed(), attempts, error });
    }
}

/// The names of the ConfigMaps that exist.
pub(super) async fn written(api: &ApiClient) -> Result<BTreeSet<String>> {
    let list = match api.get(CONFIG_MAPS).await {
        Outcome::Done(list) => list,
        other => bail!("failed to read the writes back: {other:?}"),
    };
    let items = list["items"].as_array().into_iter().flatten();
    Ok(items.filter_map(|item| item["metadata"]["name"].as_str()).map(str::to_owned).collect())
}

/// Replaces the pods of a Deployment again and again; the first rollout creates them. It never returns.
pub(super) async fn keep_rolling(api: ApiClient, record: SharedRecord) {
    let path = format!("{DEPLOYMENTS}/rolling");
    for round in 0..=u64::MAX {
        let began = record.now();
        record.lock().rollouts.push(Rollout { began, ended: None });

        let wanted = deployment(round);
        loop {
            match api.get(&path).await {
                Outcome::Refused(404, _) => drop(api.create(DEPLOYMENTS, &wanted).await),
                Outcome::Done(found) if round_of(&found) != round_of(&wanted) => drop(api.patch(&path, &wanted).await),
                Outcome::Done(found) if is_rolled_out(&found) => break,
                // The verdict bounds the time of a rollout, whatever holds it up.
                _ => {}
            }
            sleep(ROLLOUT_POLL_INTERVAL).await;
        }

        let ended = record.now();
        if let Some(rollout) = record.lock().rollouts.last_mut() {
            rollout.ended = Some(ended);
        }
    }
}

fn deployment(round: u64) -> Value {
    let labels = json!({"app": "rolling"});
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "rolling"},
        "spec": {
            "replicas": REPLICAS,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels, "annotations": {"round": round.to_string()}},
                "spec": {"containers": [{"name": "c", "image": "simulated"}]},
            },
        },
    })
}

fn round_of(deployment: &Value) -> &Value {
    &deployment["spec"]["template"]["metadata"]["annotations"]["round"]
}

/// As `kubectl rollout status` decides it.
fn is_rolled_out(deployment: &Value) -> bool {
    let status = &deployment["status"];
    status["observedGeneration"] == deployment["metadata"]["generation"]
        && ["replicas", "updatedReplicas", "availableReplicas"].iter().all(|count| status[count] == REPLICAS)
}
