//! The soak: namespaces, Jobs and CRDs with fresh names come and go, and the masters' memory and disk use must level off.

use std::{cell::Cell, collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use xebec_api::Release;

use super::{
    cluster::{Cluster, STALL_MAX},
    levelling::{DISK_SLACK_MIB, MEMORY_SLACK_MIB, SAMPLES_MIN, Trend, trend},
    usage::disk_mib,
};
use crate::{
    api::{Api, until},
    compare::side::Programs,
    load::{Length, drive},
    objects::{named, queue, queue_definition, small_template},
};

const NODES: usize = 20;
/// With the default of an hour, Events outside the deleted namespaces would accumulate throughout.
const EVENT_TTL: &str = "--apiserver-arg=event-ttl=5m";
const ROUNDS_IN_FLIGHT_MAX: usize = 64;
/// The part of the rounds that must be completed: masters that do less and less would level off too.
const COMPLETED_PERCENT_MIN: u64 = 90;
const JOBS: [&str; 2] = ["first", "second"];
const PODS_PER_JOB: u64 = 2;
const MINUTE: Duration = Duration::from_secs(60);
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// MiB at the end of each minute.
#[derive(Default)]
struct Samples {
    /// By process.
    memory: BTreeMap<String, Vec<f64>>,
    /// By master.
    disk: BTreeMap<String, Vec<f64>>,
}

pub async fn run(xebec: &Path, release: Release, dir: &Path, length: Duration, rounds_per_minute: u32) -> Result<()> {
    let minutes = u32::try_from(length.as_secs() / MINUTE.as_secs())?;
    ensure!(minutes > 0, "--soak must be at least 1m, and {SAMPLES_MIN}m to pass");

    let mut cluster = Cluster::start(Programs::Xebec(xebec, release), dir, "soak", &[EVENT_TTL]).await?;
    cluster.join(xebec, NODES).await?;
    cluster.begin("soak")?;

    let started = Instant::now();
    let completed = Cell::new(0_u64);
    let paced_round = async |_: usize, number: usize| {
        sleep_until(started + MINUTE * u32::try_from(number)? / rounds_per_minute).await;
        round(&cluster.api, number).await?;
        completed.set(completed.get() + 1);
        anyhow::Ok(())
    };
    let samples = tokio::select! {
        samples = Samples::take(&cluster, minutes, &completed) => samples?,
        Err(error) = drive(ROUNDS_IN_FLIGHT_MAX, Length::Time(Duration::MAX), paced_round) => return Err(error),
    };

    samples.check()?;
    let rounds = completed.get();
    let planned = u64::from(minutes) * u64::from(rounds_per_minute);
    ensure!(rounds * 100 >= planned * COMPLETED_PERCENT_MIN, "only {rounds} of {planned} rounds were completed");
    ensure!(cluster.lost_nodes() + cluster.lost_leaderships()? == 0, "the cluster lost nodes or leaderships");

    println!("Memory and disk use have levelled off after {rounds} rounds in {minutes} minutes.");
    Ok(())
}

/// Creates a namespace with Jobs, and a CRD with an object in it. Deletes them when the Jobs' pods are ready.
async fn round(api: &Api, number: usize) -> Result<()> {
    let namespace = format!("soak-{number}");
    api.create_with_retries("/api/v1/namespaces", named("v1", "Namespace", &namespace).to_string()).await?;

    let group = format!("{namespace}.example.com");
    let queues = format!("/apis/{group}/v1/namespaces/{namespace}/queues");
    api.create_with_retries(CRDS, queue_definition().replace("example.com", &group)).await?;
    api.create_with_retries(&queues, queue("q", 100).replace("example.com", &group)).await?;
    // A list starts the custom resource's watch cache.
    until("the custom resource is listed", STALL_MAX, async || api.get(&queues).await).await?;

    let jobs = format!("/apis/batch/v1/namespaces/{namespace}/jobs");
    for name in JOBS {
        start_job(api, &jobs, &format!("{name}-{number}")).await?;
    }

    // The garbage collector deletes the first Job's pods, and the namespace controller the second Job.
    api.delete(&format!("{jobs}/{}-{number}", JOBS[0])).await?;
    api.delete(&format!("/api/v1/namespaces/{namespace}")).await?;
    api.delete(&format!("{CRDS}/queues.{group}")).await
}

/// Creates a Job and waits until its pods are ready. A hollow pod never completes.
async fn start_job(api: &Api, collection: &str, name: &str) -> Result<()> {
    let mut job = named("batch/v1", "Job", name);
    job["spec"] = json!({"parallelism": PODS_PER_JOB, "template": small_template(name)});
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    api.create_with_retries(collection, job.to_string()).await?;

    let is_ready = async || {
        let job = api.get(&format!("{collection}/{name}")).await?;
        ensure!(job["status"]["ready"] == PODS_PER_JOB, "the status of {name} is {}", job["status"]);
        Ok(())
    };
    until("a Job's pods are ready", STALL_MAX, is_ready).await
}

impl Samples {
    async fn take(cluster: &Cluster, minutes: u32, completed: &Cell<u64>) -> Result<Self> {
        let started = Instant::now();
        let mut samples = Self::default();
        let mut previous = cluster.usage()?;

        for minute in 1..=minutes {
            sleep_until(started + MINUTE * minute).await;
            let usage = cluster.usage()?;
            let cpu = usage.cores_since(&previous)? * 100.0;
            let mut line = format!("minute {minute}: {} rounds; {cpu:.0} % of a core; PSS, MiB:", completed.get());

            for process in &usage.processes {
                line += &format!(" {}={:.0}", process.name, process.pss_mib);
                samples.memory.entry(process.name.clone()).or_default().push(process.pss_mib);
            }

            line += "; disk, MiB:";
            for master in &cluster.masters {
                let mib = disk_mib(&master.data_dir)?;
                line += &format!(" {}={mib:.0}", master.name);
                samples.disk.entry(master.name.clone()).or_default().push(mib);
            }

            cluster.progress(&line);
            previous = usage;
        }
        Ok(samples)
    }

    fn check(&self) -> Result<()> {
        let mut growing = Vec::new();
        for (what, series, slack_mib) in
            [("memory", &self.memory, MEMORY_SLACK_MIB), ("disk use", &self.disk, DISK_SLACK_MIB)]
        {
            for (name, samples) in series {
                match trend(samples, slack_mib) {
                    Trend::TooShort => bail!("a soak of less than {SAMPLES_MIN} minutes cannot show a trend"),
                    Trend::Level => {}
                    Trend::Growing { from_mib, to_mib } => {
                        growing.push(format!("{what} of {name} from {from_mib:.0} to {to_mib:.0} MiB"));
                    }
                }
            }
        }

        ensure!(growing.is_empty(), "still growing in the last third of the soak: {}", growing.join("; "));
        Ok(())
    }
}
