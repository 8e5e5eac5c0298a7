//! A scheduler that starts with pending pods: bindings a second, from the first to the last.

use std::{collections::HashMap, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xebec_cached_pod::CachedPod;
use xebec_client::{Cache, SharedCaches};

use super::{
    Figure,
    side::{CLIENTS, PODS, Side},
};
use crate::{
    api::MERGE,
    load::{Length, drive},
    objects::{self, Constraint, ZONES},
};

const NODES: usize = 1000;
const POD_COUNT: usize = 3000;
/// Pods that a constraint relates to each other.
const GROUP_PODS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(120);

pub async fn run(side: &mut Side<'_>, constraint: Constraint) -> Result<Figure> {
    let add_node = async |client, number| {
        side.api(client).create("/api/v1/nodes", objects::node(number)).await?;
        // Admission taints a new Node as not ready, and no controller runs here.
        side.api(client).patch(&format!("/api/v1/nodes/n{number}"), MERGE, r#"{"spec":{"taints":null}}"#.into()).await
    };
    drive(CLIENTS, Length::Requests(NODES), add_node).await?;

    let pod = |number| objects::pending_pod(number, &format!("g{}", number / GROUP_PODS), constraint);
    drive(CLIENTS, Length::Requests(POD_COUNT), async |client, number| {
        side.api(client).create(PODS, pod(number)).await
    })
    .await?;

    // A cache resumes its watch, which kube-apiserver ends if it falls behind a burst of bindings.
    let stop = CancellationToken::new();
    let cache = SharedCaches::default().cached_pods(&side.api(0).0, &stop);
    let _watching = stop.drop_guard();
    tokio::time::timeout(TIMEOUT, cache.synced()).await.context("failed to list the pods")?;

    let mut bound = count_bindings(&cache);
    let mut until_bound = async |pods: usize| -> Result<usize> {
        let reached = tokio::time::timeout(TIMEOUT, bound.wait_for(|bound| *bound >= pods)).await;
        Ok(*reached.context("pods stay pending")?.context("the watch of pods ended")?)
    };

    side.start_scheduler()?;
    let first = until_bound(1).await?;
    let name = match constraint {
        Constraint::None => "schedule, plain",
        Constraint::ZoneSpread => "schedule, spread",
        Constraint::HostAntiAffinity => "schedule, anti-affinity",
    };
    let figure = side.time(name, async { Ok(until_bound(POD_COUNT).await? - first) }).await?;

    check(&side.api(0).get(PODS).await?, constraint)?;
    Ok(figure)
}

fn count_bindings(pods: &Cache<CachedPod>) -> watch::Receiver<usize> {
    let (count, bindings) = watch::channel(0);
    pods.on_change(move |change| {
        let is_bound = |pod: Option<&CachedPod>| pod.is_some_and(CachedPod::is_bound);
        if is_bound(change.new.as_deref()) && !is_bound(change.old.as_deref()) {
            count.send_modify(|count| *count += 1);
        }
    });
    bindings
}

/// Checks that all pods of a list are bound, within their constraint.
fn check(list: &Value, constraint: Constraint) -> Result<()> {
    let mut groups: HashMap<&Value, Vec<usize>> = HashMap::new();
    for pod in list["items"].as_array().context("a list has no items")? {
        let node = pod["spec"]["nodeName"].as_str().and_then(|name| name.strip_prefix('n')?.parse().ok());
        groups.entry(&pod["metadata"]["labels"]["group"]).or_default().push(node.context("a pod is not bound")?);
    }

    for (group, mut nodes) in groups {
        nodes.sort_unstable();
        let mut zones = [0; ZONES];
        for node in &nodes {
            zones[node % ZONES] += 1;
        }
        zones.sort_unstable();

        let holds = match constraint {
            Constraint::None => true,
            Constraint::ZoneSpread => zones[ZONES - 1] - zones[0] <= 1,
            Constraint::HostAntiAffinity => nodes.windows(2).all(|pair| pair[0] != pair[1]),
        };
        ensure!(holds, "the pods of {group} violate their constraint on the nodes {nodes:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_placement_that_violates_its_constraint_is_an_error() {
        let on = |nodes: &[&str]| json!({"items": nodes.iter().map(|node| json!({"spec": {"nodeName": node}})).collect::<Value>()});
        assert!(check(&on(&["n0", "n1", "n1"]), Constraint::HostAntiAffinity).is_err());
        assert!(check(&on(&["n0", "n3"]), Constraint::HostAntiAffinity).is_ok());
        assert!(check(&on(&["n0", "n3"]), Constraint::ZoneSpread).is_err());
        assert!(check(&on(&["n0", ""]), Constraint::None).is_err());
    }
}
