//! One writer's changes, delivered to many watchers.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use http_body_util::BodyExt as _;
use kube::client::Body;
use tokio::sync::watch;

use super::{Figure, side::Side};
use crate::{
    api::{Api, JSON, MERGE},
    objects,
};

const PODS: &str = "/api/v1/namespaces/watched/pods";
const POD_COUNT: usize = 50;
const WATCHERS: usize = 500;
const WATCHERS_PER_CONNECTION: usize = 25;
/// Writes that the writer may be ahead of the average watcher; servers end the watches of those who fall far behind.
const AHEAD_MAX: usize = 16;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// An operation is one event at one watcher.
pub async fn fan_out(side: &Side<'_>, time: Duration) -> Result<Figure> {
    let api = side.api(0);
    for number in 0..POD_COUNT {
        api.create(PODS, objects::large_pod(number)).await?;
    }

    let list = api.get(&format!("{PODS}?limit=1")).await?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a list has no resourceVersion")?;

    let delivered = watch::Sender::new(0);
    let mut watchers = tokio::task::JoinSet::new();
    for _ in 0..WATCHERS / WATCHERS_PER_CONNECTION {
        let api = Api(side.connection.separate().client()?);
        for _ in 0..WATCHERS_PER_CONNECTION {
            let events = api.stream(&format!("{PODS}?watch=true&resourceVersion={version}"), JSON).await?;
            watchers.spawn(count_lines(events, delivered.clone()));
        }
    }

    let until_delivered = async |writes: usize| {
        let mut count = delivered.subscribe();
        let reached = tokio::time::timeout(DELIVERY_TIMEOUT, count.wait_for(|count| *count >= writes * WATCHERS)).await;
        reached.map(drop).context("watchers are missing events")
    };

    let work = async {
        let started = Instant::now();
        let mut writes = 0;
        while started.elapsed() < time {
            let patch = format!(r#"{{"metadata":{{"annotations":{{"example.com/write":"{writes}"}}}}}}"#);
            api.patch(&format!("{PODS}/p{}", writes % POD_COUNT), MERGE, patch).await?;
            writes += 1;
            until_delivered(writes.saturating_sub(AHEAD_MAX)).await?;
        }
        until_delivered(writes).await?;
        Ok(writes * WATCHERS)
    };
    side.time("events to 500 watchers", work).await
}

/// Adds the number of events in a JSON watch to `count`, until the watch ends.
async fn count_lines(mut events: Body, count: watch::Sender<usize>) {
    while let Some(Ok(frame)) = events.frame().await {
        let lines = frame.data_ref().map_or(0, |data| data.iter().filter(|byte| **byte == b'\n').count());
        count.send_modify(|count| *count += lines);
    }
}
