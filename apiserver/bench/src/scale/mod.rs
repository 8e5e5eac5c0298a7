//! Whole clusters at scale: what nodes and pods cost the masters, beside another build or stock Kubernetes, and whether
//! the masters withstand overload, a leader's death and churn.

mod cluster;
mod cost;
mod faults;
mod flags;
mod heartbeats;
mod job;
mod latencies;
mod levelling;
mod maintenance;
mod masters;
pub mod neighbors;
mod observer;
mod report;
mod soak;
mod steady;
mod stock;
mod takeover;
mod usage;
mod workload;

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use xebec_api::Release;

use crate::{compare::side::Programs, version};
use cluster::Cluster;
pub use flags::Flags;
use flags::Phase;
use report::{Figure, Series};
use workload::REPLICAS;

struct Benchmark<'a> {
    /// The build that is measured. It also runs the hollow nodes of the stock side.
    xebec: &'a Path,
    release: Release,
    dir: &'a Path,
    flags: &'a Flags,
}

pub async fn run(xebec: &Path, dir: &Path, flags: &Flags) -> Result<()> {
    let has_pods = flags.phases().contains(&Phase::Pods);
    ensure!(
        flags.has_workload() || (flags.against.is_none() && flags.turns == 1),
        "--against and --turns need the phase `pods` or `takeover`"
    );

    let mut builds = vec![xebec];
    if let Some(against) = flags.against.as_deref() {
        ensure!(against.is_file(), "--against: {} is not a file", against.display());
        builds.push(against);
    }
    let release = version::choose(flags.kubernetes_version, &builds)?;

    let mut others = Vec::new();
    if let Some(against) = &flags.against {
        others.push(("against", Programs::Xebec(against, release)));
    }

    let mut smaller_stock = None;
    if has_pods && let (Some(etcd), Some(kubernetes)) = (&flags.etcd, &flags.kubernetes) {
        let stock = ("stock", Programs::Stock { etcd, kubernetes, release });
        if flags.nodes <= flags.stock_nodes {
            others.push(stock);
        } else {
            smaller_stock = Some(stock);
        }
    }

    let benchmark = Benchmark { xebec, release, dir, flags };
    if !flags.phases().is_empty() {
        benchmark.compare(flags.nodes.into(), flags.phases(), &others).await?;
    }
    if let Some(stock) = smaller_stock {
        benchmark.compare(flags.stock_nodes.into(), &[Phase::Pods], &[stock]).await?;
    }
    if let Some(length) = flags.soak {
        soak::run(xebec, release, dir, length, flags.soak_rate).await?;
    }
    Ok(())
}

impl Benchmark<'_> {
    /// Lets the sides take turns, and prints their table. Only the measured build's last turn has the phases that are not compared.
    async fn compare(&self, nodes: usize, phases: &[Phase], others: &[(&'static str, Programs<'_>)]) -> Result<()> {
        let mut ours = Series::new("xebec");
        let mut theirs: Vec<Series> = others.iter().map(|&(name, _)| Series::new(name)).collect();
        let mut losses = 0;
        let compared: Vec<_> = phases
            .iter()
            .copied()
            .filter(|phase| matches!(phase, Phase::Pods | Phase::Job | Phase::Takeover))
            .collect();

        for turn in 1..=self.flags.turns {
            for ((side, programs), series) in others.iter().zip(&mut theirs) {
                let mut cluster = Cluster::start(*programs, self.dir, &format!("{side}-{nodes}-{turn}"), &[]).await?;
                let agent = if let Programs::Xebec(own, _) = programs { own } else { self.xebec };
                cluster.join(agent, nodes).await?;
                series.figures.extend(self.run_phases(&mut cluster, nodes, &compared).await?);
            }

            let phases: &[Phase] = if turn == self.flags.turns { phases } else { &compared };
            let name = format!("xebec-{nodes}-{turn}");
            let mut cluster = Cluster::start(Programs::Xebec(self.xebec, self.release), self.dir, &name, &[]).await?;
            cluster.join(self.xebec, nodes).await?;
            ours.figures.extend(self.run_phases(&mut cluster, nodes, phases).await?);
            losses += cluster.lost_nodes() + cluster.lost_leaderships()?;
            cluster.stop().await?;
        }

        let pods = if self.flags.has_workload() { self.flags.workload.deployments(nodes) * REPLICAS } else { 0 };
        println!("\n{}", report::table(&format!("{nodes} nodes, {pods} pods"), &ours, &theirs));
        ensure!(losses == 0, "the cluster lost nodes or leaderships");
        Ok(())
    }

    async fn run_phases(&self, cluster: &mut Cluster, nodes: usize, phases: &[Phase]) -> Result<Vec<Figure>> {
        let workload = self.flags.workload;
        if phases.contains(&Phase::Maintenance) {
            maintenance::prepare(cluster).await?;
        }
        if phases.contains(&Phase::Pods) {
            cost::measure(cluster, workload, nodes, Duration::from_secs(self.flags.idle_seconds)).await?;
        }
        if phases.contains(&Phase::Job) {
            job::measure(cluster, workload, nodes).await?;
        }
        // The stock side's leaders hold their Leases for two minutes.
        if phases.contains(&Phase::Takeover) && !cluster.is_stock {
            if !phases.contains(&Phase::Pods) {
                workload.deploy(cluster, "standing", workload.deployments(nodes), REPLICAS).await?;
            }
            takeover::measure(cluster).await?;
        }
        if phases.contains(&Phase::Maintenance) {
            maintenance::measure(cluster, self.xebec).await?;
        }
        if phases.contains(&Phase::Overload) {
            faults::overload(cluster).await?;
        }
        if phases.contains(&Phase::Heartbeats) {
            heartbeats::saturate(cluster, workload).await?;
        }
        if phases.contains(&Phase::Failover) {
            faults::fail_over(cluster, workload, nodes).await?;
        }

        cluster.record("Nodes called lost", cluster.lost_nodes() as f64);
        cluster.record("Leaderships lost", cluster.lost_leaderships()? as f64);
        Ok(cluster.figures.take())
    }
}
