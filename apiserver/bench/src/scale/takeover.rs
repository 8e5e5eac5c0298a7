//! The phase `takeover`: the time from the death of the leading master to the next reconcile.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::cluster::{Cluster, STALL_MAX};
use crate::{
    api::{Api, MERGE},
    objects::{deployment, small_template},
};

/// The table has their median.
const KILLS: usize = 5;
/// Short beside the figure that is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const NAME: &str = "takeover";

pub async fn measure(cluster: &mut Cluster) -> Result<()> {
    cluster.begin("takeover")?;
    cluster.api.create_with_retries(DEPLOYMENTS, deployment(NAME, 0, &small_template(NAME))).await?;

    for kill in 1..=KILLS {
        let leader = cluster.depose_leader().await?;
        let survivor = cluster.connect_to((leader + 1) % cluster.masters.len()).await?;
        survivor.until_ready().await?;

        let killed = Instant::now();
        cluster.masters[leader].kill();
        while !is_reconciled(&survivor, kill).await.unwrap_or(false) {
            ensure!(killed.elapsed() < STALL_MAX, "no controller has taken over");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        cluster.record("`kill -9` of the leading master to the next reconcile, s", killed.elapsed().as_secs_f64());

        cluster.restart(leader).await?;
        cluster.until_warm(leader).await?;
    }
    cluster.until_pods_are_ready().await
}

/// Changes the Deployment's spec, unless an earlier call has, and tells whether its controller has seen that.
async fn is_reconciled(api: &Api, change: usize) -> Result<bool> {
    let patch = json!({"spec": {"minReadySeconds": change}}).to_string();
    let response = api.write(http::Method::PATCH, &format!("{DEPLOYMENTS}/{NAME}"), MERGE, patch).await?;

    let deployment: serde_json::Value = serde_json::from_slice(&response)?;
    Ok(deployment["status"]["observedGeneration"] == deployment["metadata"]["generation"])
}
