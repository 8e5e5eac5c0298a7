//! Pods that start at a steady rate, each behind a Service.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::json;

use super::{cluster::Cluster, latencies::Timer};
use crate::{
    load::p99,
    objects::{named, small_template},
};

/// Ten pods a second, for a minute.
const INTERVAL: Duration = Duration::from_millis(100);
const PODS: u32 = 600;
const SERVICES: u32 = 20;
const NAMESPACE: &str = "/api/v1/namespaces/default";

pub async fn measure(cluster: &Cluster, timer: &Timer) -> Result<()> {
    cluster.begin("steady")?;
    let group = |number: u32| format!("steady-{}", number % SERVICES);
    for name in (0..SERVICES).map(group) {
        let mut service = named("v1", "Service", &name);
        service["spec"] = json!({"selector": {"group": name}, "ports": [{"port": 80}]});
        cluster.api.create_with_retries(&format!("{NAMESPACE}/services"), service.to_string()).await?;
    }

    // Each pod has its time, however slow the responses before it were.
    let begun = Instant::now();
    let create = async |number: u32| {
        tokio::time::sleep_until((begun + INTERVAL * number).into()).await;
        let mut pod = small_template(&group(number));
        pod["metadata"]["name"] = format!("steady-{number}").into();
        cluster.api.create_with_retries(&format!("{NAMESPACE}/pods"), pod.to_string()).await
    };
    futures::future::try_join_all((0..PODS).map(create)).await?;

    cluster.expect_more_pods(PODS as usize);
    cluster.until_pods_are_ready().await?;
    let latencies = timer.latencies(begun, PODS as usize).await?;
    cluster.record("At 10 pods a second: p99 from creation to ready, s", p99(latencies.to_ready).as_secs_f64());
    cluster
        .record("At 10 pods a second: p99 from ready to the last node, s", p99(latencies.to_last_node).as_secs_f64());
    Ok(())
}
