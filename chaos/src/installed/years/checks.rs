//! What must work at each stop, beside the testbed's own clients.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::json;
use xebec_chaos_clock::Time;

use crate::installed::{
    cluster::{STEP_MAX, words},
    testbed::{Testbed, workloads::CORE},
};

const TOKEN_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
/// Far less than the shortest step.
const RECENT: Duration = Duration::from_secs(600);

/// `now` is by the hosts' clocks.
pub(super) fn nodes_report(testbed: &Testbed<'_>, now: Timestamp) -> Result<()> {
    for node in &testbed.nodes.members {
        let lease = testbed
            .api
            .get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}", node.name))?;
        let renewed: Timestamp = lease["spec"]["renewTime"].as_str().context("a Lease has no renewTime")?.parse()?;
        ensure!(renewed > now - RECENT, "the node {} has not reported since {renewed:.0}", node.name);
    }
    Ok(())
}

/// The database's pod is as old as the cluster, unless its node was off.
pub(super) fn exec_and_pod_token_work(testbed: &Testbed<'_>) -> Result<()> {
    let token =
        testbed.nodes.kubectl(&["exec", "--namespace=shop", "database-0", "--", "cat", TOKEN_FILE]).context("exec")?;
    ensure!(is_accepted(testbed, token.trim())?, "the token of a running pod is rejected");
    Ok(())
}

pub(super) fn is_accepted(testbed: &Testbed<'_>, token: &str) -> Result<bool> {
    let review =
        testbed.api.create("/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": token}}))?;
    Ok(review["status"]["authenticated"] == true)
}

/// Restores the first master's newest scheduled archive as a test copy on a further host, and reads a Secret there.
pub(super) fn backup_restores(testbed: &Testbed<'_>, time: Time, now: Timestamp) -> Result<()> {
    let Testbed { cluster, api, .. } = testbed;
    let newest = cluster.retry(STEP_MAX, || {
        let paths =
            fs::read_dir(cluster.backups.mountpoint())?.flatten().map(|entry| entry.path().display().to_string());
        let newest = paths.filter(|path| path.contains("/m1-scheduled-")).max().context("there is no backup")?;

        let days = [now, now - Duration::from_hours(24)].map(|day| format!("-{}T", day.strftime("%Y%m%d")));
        ensure!(days.iter().any(|day| newest.contains(day)), "the newest backup is {newest}");
        Ok(newest)
    })?;

    let spare = cluster.hosts[0].spare_machine()?;
    spare.clock.set(time)?;
    let mut command = words(&format!("restore --without-virtual-ip --name {} --address {}", spare.name, spare.address));
    command.push(newest);
    let restored = cluster.run(&spare, &command)?;
    ensure!(restored.is_success, "the restore has failed: {}", restored.output);

    let read = || api.at(spare.address).get(&format!("{CORE}/secrets/password"));
    let secret = cluster.retry(STEP_MAX, read).context("the restored cluster")?;
    ensure!(secret["data"]["a"].is_string(), "the restored Secret is empty");
    spare.discard()
}
