//! A full node: its start, its cost at rest, under scrapes and under probes, and its end.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use xebec_cluster::images::BUSYBOX_IMAGE;

use super::{
    apply_all,
    side::{Side, Usage},
    table::Table,
    until,
};
use crate::{
    api::{self, Api, items},
    fixture,
};

/// It ends at once when told to, so that no grace period is measured.
const SERVER: &str = "trap exit TERM; echo ok >/tmp/index.html; httpd -f -p 8080 -h /tmp & wait";
const SELECTOR: &str = "pods?labelSelector=app%3Dbench";
/// Each poll lists all pods, on the same cores.
const POLL: Duration = Duration::from_millis(500);
/// For the last statuses and Events.
const SETTLE: Duration = Duration::from_secs(10);
/// What Prometheus and metrics-server read, at the latter's interval.
const SCRAPED: [&str; 3] = ["metrics", "metrics/cadvisor", "metrics/resource"];
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);

struct Measured {
    start: Usage,
    idle: Usage,
    idle_mib: f64,
    scraped: Usage,
    scraped_mib: f64,
    stop: Usage,
    probed: Usage,
    probed_mib: f64,
}

pub(super) async fn measure(
    api: &Api,
    sides: &[Side; 2],
    count: usize,
    window: Duration,
    table: &mut Table,
) -> Result<()> {
    let mut all = Vec::new();
    for side in sides {
        all.push(of_side(api, side, count, window).await?);
    }

    table.cost(&format!("Start {count} pods, s"), &all, |side| side.start.wall.as_secs_f64());
    table.cost("Start them, CPU s", &all, |side| side.start.agents.as_secs_f64());
    table.cost("Stop them, s", &all, |side| side.stop.wall.as_secs_f64());
    table.cost("Stop them, CPU s", &all, |side| side.stop.agents.as_secs_f64());

    table.cost("Idle, % of a core", &all, |side| side.idle.load());
    table.cost("Idle, containerd's % of a core", &all, |side| side.idle.load_of_runtime());
    table.cost("Idle, MiB", &all, |side| side.idle_mib);
    table.cost("Scraped, % of a core", &all, |side| side.scraped.load());
    table.cost("Scraped, containerd's % of a core", &all, |side| side.scraped.load_of_runtime());
    table.cost("Scraped, MiB", &all, |side| side.scraped_mib);
    table.cost("Probed, % of a core", &all, |side| side.probed.load());
    table.cost("Probed, MiB", &all, |side| side.probed_mib);
    Ok(())
}

async fn of_side(api: &Api, side: &Side, count: usize, window: Duration) -> Result<Measured> {
    let start = start(api, side, count, &Value::Null).await?;
    let idle = at_rest(side, window).await?;
    let idle_mib = side.memory_mib()?;
    let scraped = under_scrapes(api, side, window).await?;
    let scraped_mib = side.memory_mib()?;
    let stop = stop(api, side).await?;

    // Probes cannot be added to a pod. They have the default period, 10 s.
    self::start(api, side, count, &json!({"httpGet": {"port": 8080}})).await?;
    let probed = at_rest(side, window).await?;
    let probed_mib = side.memory_mib()?;
    self::stop(api, side).await?;

    Ok(Measured { start, idle, idle_mib, scraped, scraped_mib, stop, probed, probed_mib })
}

/// Each pod has the default volume with a token, and `probe` for its liveness and its readiness.
async fn start(api: &Api, side: &Side, count: usize, probe: &Value) -> Result<Usage> {
    let mut container = json!({"name": "main", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", SERVER]});
    container["resources"] = json!({"requests": {"cpu": "1m", "memory": "4Mi"}, "limits": {"memory": "64Mi"}});
    if !probe.is_null() {
        container["livenessProbe"] = probe.clone();
        container["readinessProbe"] = probe.clone();
    }
    let spec = json!({"nodeName": side.node.host.name, "containers": [container]});
    let fields = json!({"metadata": {"labels": {"app": "bench"}}, "spec": spec});

    let meter = side.meter()?;
    apply_all(api, (0..count).map(|index| api::object("v1", "Pod", &format!("bench-{index}"), fields.clone()))).await?;
    until("the pods to be ready", POLL, async || {
        let pods = api.get(&api::path(SELECTOR)).await?;
        let ready = items(&pods["items"]).iter().filter(|pod| fixture::is_ready(pod)).count();
        ensure!(ready == count, "{ready} are");
        Ok(())
    })
    .await?;
    meter.read()
}

async fn stop(api: &Api, side: &Side) -> Result<Usage> {
    let meter = side.meter()?;
    api.delete(&api::path(SELECTOR)).await?;
    until("the pods to be gone", POLL, async || {
        let left = items(&api.get(&api::path(SELECTOR)).await?["items"]).len();
        ensure!(left == 0, "{left} are left");
        Ok(())
    })
    .await?;
    meter.read()
}

async fn at_rest(side: &Side, window: Duration) -> Result<Usage> {
    sleep(SETTLE).await;
    let meter = side.meter()?;
    sleep(window).await;
    meter.read()
}

async fn under_scrapes(api: &Api, side: &Side, window: Duration) -> Result<Usage> {
    let meter = side.meter()?;
    let started = Instant::now();
    let mut next = started;
    while next < started + window {
        for path in SCRAPED {
            api.of_kubelet(&side.node.host.name, path).await?;
        }
        next += SCRAPE_INTERVAL;
        sleep_until(next).await;
    }
    meter.read()
}
