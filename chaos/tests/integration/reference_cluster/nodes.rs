//! Steps 4 and 5: nodes come and go.

use anyhow::{Result, ensure};

use crate::reference_cluster::setting::{Setting, is_ready};

pub fn third_node_joins(setting: &Setting) -> Result<()> {
    xebec_cluster::join(&setting.cluster, "abcdef.0123456789abcdef").expect_err("an unknown token is rejected");
    let token = xebec_cluster::create_token(&setting.cluster)?;
    let host = xebec_cluster::join(&setting.cluster, &token)?;
    let pods_on = |node: &str| -> Result<usize> {
        let field = format!("--field-selector=spec.nodeName={node}");
        Ok(setting.items(&["pods", "-l", "tier=frontend", &field])?.iter().filter(|pod| is_ready(pod)).count())
    };
    setting.kubectl.run(&["scale", "deployment/frontend", "--replicas=6"])?;
    setting.eventually("pods on the third node", || Ok((pods_on(&host.name)? > 0).then_some(())))?;
    setting.kubectl.run(&["rollout", "status", "deployment/frontend", "--timeout=120s"])?;
    Ok(())
}

pub fn node_dies(setting: &Setting) -> Result<()> {
    // Not the back end's node: its volume is there.
    let number = if setting.ready_pods("tier=backend")?[0]["spec"]["nodeName"] == "n2" { 1 } else { 2 };
    let victim = setting.cluster.spec.worker(number);
    let node = victim.name.as_str();
    let doomed = setting.items(&["pods", "-l", "app=guestbook", &format!("--field-selector=spec.nodeName={node}")])?;
    ensure!(!doomed.is_empty(), "there must be pods to lose");
    xebec_cluster::kill_worker_host(&setting.cluster, &victim)?;
    setting.eventually("the node to be NotReady", || {
        Ok((!is_ready(&setting.kubectl.get(&["node", node])?)).then_some(()))
    })?;
    let table = setting.kubectl.run(&["get", "nodes"])?;
    ensure!(table.lines().any(|line| line.starts_with(node) && line.contains("NotReady")), "{table}");
    setting.eventually("the pods to run elsewhere", || {
        let pods = setting.ready_pods("app=guestbook")?;
        let elsewhere = pods.iter().all(|pod| pod["spec"]["nodeName"] != node);
        Ok((pods.len() == 7 && elsewhere).then_some(()))
    })?;
    xebec_cluster::start_host(&setting.cluster, &victim)?;
    setting
        .eventually("the node to come back", || Ok(is_ready(&setting.kubectl.get(&["node", node])?).then_some(())))?;
    setting.kubectl.run(&["scale", "deployment/frontend", "--replicas=3"])?;
    Ok(())
}
