//! `xebec chaos --installed --healthy`: the ordinary life of a cluster raises no alarm.
//!
//! The clients roll their Deployments. A pod crashes on every node, and a further node joins and leaves by the book.

use std::{collections::BTreeSet, thread, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};

use crate::installed::{
    cluster::{SERVE_MAX, STEP_MAX},
    testbed::{
        Testbed,
        workloads::{self, APPS},
    },
};

const STATUS_PAUSE: Duration = Duration::from_secs(1);
/// Time for which the further node is a member, and for which it is then gone.
const STAY: Duration = Duration::from_secs(10);

pub(in crate::installed) fn run(testbed: &Testbed<'_>, time: Duration) -> Result<()> {
    let crashing = workloads::workload("crashing", "exit 1");
    testbed.cluster.retry(SERVE_MAX, || testbed.api.ensure(&format!("{APPS}/daemonsets"), &crashing))?;
    let end = testbed.now() + time;

    let mut alarms = BTreeSet::new();
    let mut harmed = BTreeSet::new();
    let mut runs = 0;
    let joins = thread::scope(|scope| {
        let membership = scope.spawn(|| join_and_leave(testbed, end));
        for master in testbed.cluster.hosts.iter().cycle().take_while(|_| !membership.is_finished()) {
            for finding in testbed.status(master)?.findings {
                testbed.report(&format!("on {}: {finding}", master.name));
                alarms.insert(finding);
            }
            runs += 1;

            for (client, harm) in testbed.harms() {
                if harmed.insert((client.clone(), harm.since)) {
                    testbed.report(&format!("failed: {client} ({})", harm.error));
                }
            }
            testbed.wait(STATUS_PAUSE, || false)?;
        }
        membership.join().map_err(|_| anyhow!("a thread of the run panicked"))?
    })?;

    println!("{runs} runs of `xebec status`, {joins} joins of a node, {} passing failures of clients", harmed.len());
    testbed.wait_until_served(SERVE_MAX).context("the cluster was not healthy")?;
    ensure!(alarms.is_empty(), "`xebec status` has raised {} false alarms", alarms.len());
    println!("passed");
    Ok(())
}

/// Returns how often the node has joined, which is at least once.
fn join_and_leave(testbed: &Testbed<'_>, end: Duration) -> Result<u32> {
    let Testbed { cluster, nodes, api, .. } = testbed;
    let node = &nodes.spare;
    let path = format!("/api/v1/nodes/{}", node.name);
    let mut joins = 0;

    while joins == 0 || testbed.now() < end {
        nodes.join(node)?;
        let is_ready = || nodes.kubectl(&["wait", "--for=condition=Ready", "--timeout=0", "node", &node.name]);
        cluster.retry(STEP_MAX, is_ready).context("the further node does not become ready")?;
        joins += 1;
        testbed.wait(STAY, || false)?;

        nodes.kubectl(&["drain", "--ignore-daemonsets", "--timeout=2m", &node.name])?;
        nodes.agent(node).stop()?;
        cluster.retry(SERVE_MAX, || api.delete(&path))?;
        nodes.power_off(node)?;
        testbed.wait(STAY, || false)?;
    }
    Ok(joins)
}
