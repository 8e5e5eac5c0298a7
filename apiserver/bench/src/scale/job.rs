//! The phase `job`: how much a rollout slows a controller that writes in sequence.
//!
//! A hollow pod never completes. So the Job's pods name a scheduler that does not exist, and the benchmark reports each as succeeded
//! as soon as it sees it. What remains is the Job controller's own work: creating pods, counting them, and releasing them.

use std::time::Instant;

use anyhow::{Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, channel::mpsc};
use serde_json::json;

use super::{
    cluster::{Cluster, STALL_MAX},
    workload::{REPLICAS, Workload},
};
use crate::{
    api::{MERGE, until},
    objects::{named, small_template},
};

const COMPLETIONS: usize = 500;
const PARALLELISM: usize = 100;
const ROLLOUT_DEPLOYMENTS_MAX: usize = 100;
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

pub async fn measure(cluster: &Cluster, workload: Workload, nodes: usize) -> Result<()> {
    cluster.begin("job")?;
    cluster.record("A Job of 500 pods alone, s", seconds_of_job(cluster, "alone").await?);

    let ready_before = cluster.observer.ready_pods();
    let rollout = workload.deploy(cluster, "rollout", nodes.min(ROLLOUT_DEPLOYMENTS_MAX), REPLICAS);
    let job = async {
        let has_begun = async || {
            ensure!(cluster.observer.ready_pods() > ready_before, "none of its pods is ready");
            Ok(())
        };
        until("the rollout has begun", STALL_MAX, has_begun).await?;

        let before = cluster.usage()?;
        cluster.record("A Job of 500 pods beside a rollout, s", seconds_of_job(cluster, "beside").await?);
        let after = cluster.usage()?;

        let cpu = after.cpu_since(&before)? + (after.nodes_cpu - before.nodes_cpu);
        cluster.record(
            "CPU of masters and nodes meanwhile, % of a core",
            cpu.div_duration_f64(after.at - before.at) * 100.0,
        );
        Ok(())
    };
    tokio::try_join!(rollout, job).map(drop)
}

async fn seconds_of_job(cluster: &Cluster, name: &'static str) -> Result<f64> {
    // At most the Job's pods.
    let (created, new_pods) = mpsc::unbounded();
    cluster.observer.pods.on_change(move |change| {
        if change.old.is_none() && change.key.name.starts_with(name) {
            // The handler outlives the Job.
            drop(created.unbounded_send(change.key.name.clone()));
        }
    });
    let succeed = async |pod: String| {
        let status = json!({"status": {"phase": "Succeeded"}}).to_string();
        cluster.api.patch(&format!("/api/v1/namespaces/default/pods/{pod}/status"), MERGE, status).await
    };

    let mut job = named("batch/v1", "Job", name);
    job["spec"] = json!({"completions": COMPLETIONS, "parallelism": PARALLELISM, "template": small_template(name)});
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    job["spec"]["template"]["spec"]["schedulerName"] = "nobody".into();
    let begun = Instant::now();
    cluster.api.create_with_retries(JOBS, job.to_string()).await?;

    let is_complete = async || {
        let job = cluster.api.get(&format!("{JOBS}/{name}")).await?;
        ensure!(job["status"]["succeeded"] == COMPLETIONS, "{} pods have succeeded", job["status"]["succeeded"]);
        Ok(begun.elapsed().as_secs_f64())
    };
    tokio::select! {
        seconds = until("the Job is complete", STALL_MAX, is_complete) => seconds,
        ended = new_pods.map(Ok).try_for_each_concurrent(PARALLELISM, succeed) => {
            ended?;
            bail!("the watch of pods has ended")
        }
    }
}
