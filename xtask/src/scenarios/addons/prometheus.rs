//! Prometheus with node-exporter, and with the jobs and alerts in `monitoring/`.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{
    build,
    lifecycle::hosts::Host,
    scenarios::{
        ingress::NODE_ADDRESSES,
        testbed::{STEP_MAX, Testbed},
    },
    wait,
};

/// As `docs/monitoring.md` has it.
pub const OPEN_METRICS_PORTS: &str = r#"{
  store: ["listen-metrics-urls=http://0.0.0.0:2381"], scheduler: [bind-address=0.0.0.0], controllers: [bind-address=0.0.0.0]}"#;
const MASTER_JOBS: [&str; 4] = ["apiserver", "kube-etcd", "kube-scheduler", "kube-controller-manager"];
const NODE_JOBS: [&str; 4] = ["kubelet", "cadvisor", "kube-proxy", "node-exporter"];
/// The indentation of the jobs in the chart's values, beyond that in Prometheus' configuration.
const VALUES_INDENTATION: &str = "\n      ";

pub fn deploy(testbed: &Testbed, client: &Host) -> Result<()> {
    let monitoring = build::root().join("monitoring");
    let values = fs::read_to_string(monitoring.join("kube-prometheus-stack.yaml"))?;
    let (_, jobs) = values.split_once("additionalScrapeConfigs:").context("the chart's values have no jobs")?;
    let config = include_str!("prometheus-config.yaml").to_owned() + &jobs.replace(VALUES_INDENTATION, "\n");
    fs::write(client.dir.join("lib/config.yaml"), config)?;

    client.script(&format!(
        "kubectl create configmap prometheus --from-file=config.yaml --from-file={monitoring:?}/alerts.yaml"
    ))?;
    super::apply(client, include_str!("prometheus.yaml"))?;
    require_targets(client, 3)?;
    testbed.report("Prometheus scrapes every component, and counts each container once");
    Ok(())
}

pub fn require_targets(client: &Host, masters: usize) -> Result<()> {
    for (jobs, count) in [(MASTER_JOBS, masters), (NODE_JOBS, NODE_ADDRESSES.len())] {
        for job in jobs {
            require(client, &format!(r#"count(up{{job="{job}"}}) == {count} and min(up{{job="{job}"}}) == 1"#))?;
        }
    }

    require(client, r#"count(container_memory_working_set_bytes{container="patroni"}) == 3"#)?;
    require(client, r#"count(node_memory_MemTotal_bytes) == 2"#)?;
    require(client, r#"sum(etcd_server_is_leader) == 1"#)
}

/// A target that has answered once must have answered every scrape since, and no rule may have failed.
pub fn require_no_gap(testbed: &Testbed, client: &Host) -> Result<()> {
    require(client, r#"sum(resets(up{job="node-exporter"}[1h])) == 0"#)?;
    require(
        client,
        "sum(prometheus_rule_evaluations_total) > 0 and sum(prometheus_rule_evaluation_failures_total) == 0",
    )?;
    require(client, r#"absent(ALERTS{alertstate="firing", alertname=~"Xebec(QuorumLost|NoLeader|Panics)"})"#)?;
    testbed.report("Prometheus has dropped the dead master, and missed no scrape of node-exporter");
    Ok(())
}

/// Waits until a query has a result.
fn require(client: &Host, query: &str) -> Result<()> {
    let curl =
        format!("curl -sSf -m 10 http://{}:30090/api/v1/query --data-urlencode 'query={query}'", NODE_ADDRESSES[0]);
    wait::until(query, STEP_MAX, || {
        let response: Value = serde_json::from_str(&client.script(&curl)?)?;
        ensure!(response["data"]["result"][0].is_object(), "the query has no result");
        Ok(())
    })
}
