//! Slow hardware for the three masters. The clients and the node stay fast.

use std::time::Duration;

use anyhow::Result;

use crate::{
    delay::{Delay, Latency},
    installed::{cluster::Cluster, host::VIRTUAL_IP},
    slowdown::Slowdown,
};

/// Conditions that hold until this is dropped.
pub(super) struct Applied<'cluster> {
    cluster: &'cluster Cluster,
    delays: Vec<Delay>,
}

impl<'cluster> Applied<'cluster> {
    pub(super) fn new(cluster: &'cluster Cluster, conditions: &[Slowdown]) -> Result<Self> {
        let mut applied = Self { cluster, delays: Vec::new() };
        for host in &cluster.hosts {
            for condition in conditions {
                match *condition {
                    Slowdown::Syncs(delay) => host.disk.set_constant_sync_delay(delay),
                    Slowdown::Cpu { millicores } => host.cpu_group()?.set_quota(Some(millicores))?,
                    Slowdown::RoundTrip(round_trip) => {
                        let others = cluster.hosts.iter().filter(|other| other.name != host.name);
                        let from = others.map(|other| other.address).chain([VIRTUAL_IP]).collect();
                        applied.delays.push(Delay::start(&host.namespace, from, Latency::Constant(round_trip / 2))?);
                    }
                }
            }
        }
        Ok(applied)
    }
}

impl Drop for Applied<'_> {
    fn drop(&mut self) {
        for host in &self.cluster.hosts {
            host.disk.set_constant_sync_delay(Duration::ZERO);
            if let Ok(group) = host.cpu_group()
                && let Err(error) = group.set_quota(None)
            {
                tracing::warn!(host = host.name, error = format!("{error:#}"), "failed to lift the CPU quota");
            }
        }
    }
}
