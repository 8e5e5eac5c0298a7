//! A whole cluster on the one machine, from the package and under systemd.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Guest, REGISTRY, REGISTRY_AUTH};
use crate::wait;

const STEP_MAX: Duration = Duration::from_secs(300);
/// Beyond the renewal of a master's certificates and of a node's, and before their end.
const CLOCK_STEP: &str = "+330 days";

pub fn run(guest: &Guest) -> Result<()> {
    guest.run("xebec init --with-node 2>&1")?;
    let units = guest.run("systemctl show xebec-master xebec-node --property=FragmentPath,UnitFileState --value")?;
    ensure!(
        units.matches("enabled").count() == 2 && !units.contains("/etc/"),
        "the package's units are not enabled: {units}"
    );
    runs_a_pod(guest, "first")?;
    println!("`xebec init --with-node` runs a pod, under the package's units");

    guest.run("systemctl kill --signal=KILL xebec-master xebec-node")?;
    runs_a_pod(guest, "second")?;
    println!("systemd restarted the killed master and node");

    renews_certificates(guest)?;
    // Otherwise the last master's store would be moved aside.
    guest.run("xebec reset --yes --purge 2>&1")?;
    let left = guest
        .run("set +e; ls -d /etc/xebec /var/lib/xebec /etc/systemd/system/*/xebec* 2>/dev/null; pgrep -a xebec")?;
    ensure!(left.is_empty(), "reset left {left}");
    println!("`xebec reset --purge` left nothing");
    Ok(())
}

fn runs_a_pod(guest: &Guest, name: &str) -> Result<()> {
    let kubectl = "kubectl --kubeconfig /etc/xebec/admin.kubeconfig";
    let auths = serde_json::json!({"auths": {REGISTRY: {"auth": REGISTRY_AUTH}}});
    wait::until(&format!("the pod {name} runs a command"), STEP_MAX, || {
        guest.run(&format!(
            "echo '{auths}' >/var/lib/xebec/node/config.json
             {kubectl} get pod {name} >/dev/null 2>&1 || {kubectl} run {name} --image={REGISTRY}/private:1
             {kubectl} exec {name} -- true 2>&1"
        ))
    })
    .map(drop)
}

fn renews_certificates(guest: &Guest) -> Result<()> {
    let files = "/etc/xebec/pki/apiserver.crt /etc/xebec/pki/etcd/peer.crt /var/lib/xebec/node/pki/kubelet-*.crt";
    let digests = || guest.run(&format!("md5sum {files}"));
    let before = digests()?;

    guest.run(&format!("date --set='{CLOCK_STEP}'"))?;
    wait::until("all certificates are renewed", STEP_MAX, || {
        let unchanged: Vec<_> = digests()?.lines().filter(|line| before.contains(line)).map(str::to_owned).collect();
        ensure!(unchanged.is_empty(), "{unchanged:?}");
        Ok(())
    })?;

    runs_a_pod(guest, "third")?;
    println!("the certificates were renewed when the clock moved {CLOCK_STEP}:\n{}", guest.run("xebec certs check")?);
    Ok(())
}
