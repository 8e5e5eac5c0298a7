//! Refused objects and a backlog block no other tenant: two probes with a bound, once a scenario has converged.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};
use tokio::time::{self, Instant};
use xebec_api::meta;

use super::masters::NODE_GRACE_PERIOD;
use crate::{
    api::Api,
    driver::{Driver, backlog, has_condition, has_ended},
    scenario::{self, Step},
};

/// The time in which a new tenant's Deployment must serve. A shared worker may wait for a few webhook timeouts.
const NEW_TENANT_MAX: Duration = Duration::from_secs(45);
/// The time after a node's grace period in which its pods must turn unready.
const LOST_NODE_MAX: Duration = Duration::from_secs(60);

/// A Deployment in a new namespace gets a node, a pod and an endpoint.
pub async fn new_tenant_is_served(api: &Api) -> Result<()> {
    let mut driver = Driver::new(api, 1);
    let started = Instant::now();
    for step in scenario::new_tenant(&driver.namespace) {
        driver.apply(0, &step)?;
    }

    let is_ready = |slice: &Value| slice["endpoints"][0]["conditions"]["ready"] == json!(true);
    while !driver.objects.of("EndpointSlice").any(|slice| is_ready(slice)) {
        if started.elapsed() > NEW_TENANT_MAX {
            bail!("a new tenant has no ready endpoint after {NEW_TENANT_MAX:?}");
        }
        time::sleep(Duration::from_secs(1)).await;
        driver.apply(0, &Step::Agents)?;
    }
    backlog::check_that_all_were_tried(api)
}

/// The node with the most ready pods falls silent. All of them that are not refused themselves turn unready.
pub async fn lost_node_loses_its_pods(driver: &mut Driver) -> Result<()> {
    let ready_pods = |driver: &Driver, node: &str| -> Vec<String> {
        let pods = driver.objects.of("Pod").filter(|pod| pod["spec"]["nodeName"] == node);
        let ready = pods.filter(|pod| has_condition(pod, "Ready") && !has_ended(pod));
        ready.filter(|pod| !driver.refusals.contains(pod)).map(|pod| meta::name(pod).to_owned()).collect()
    };

    let nodes = driver.objects.of("Node").filter(|node| !driver.refusals.contains(node));
    let names = nodes.map(|node| meta::name(node).to_owned());
    let busiest = names.max_by_key(|node| ready_pods(driver, node).len());
    let Some(node) = busiest.filter(|node| !ready_pods(driver, node).is_empty()) else { return Ok(()) };

    let number = driver.history.last().map_or(0, |write| write.step + 1);
    driver.apply(number, &Step::Heartbeats { node: node.clone(), sent: false })?;
    time::sleep(NODE_GRACE_PERIOD + LOST_NODE_MAX).await;
    driver.refresh();

    let left = ready_pods(driver, &node);
    ensure!(left.is_empty(), "the lost node {node} still has the ready pods {left:?}");
    Ok(())
}
