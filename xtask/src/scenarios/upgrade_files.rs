//! `cargo xtask upgrade-files`: a cluster of an earlier release, whose masters have an edited config.yaml and manifests, takes this
//! build. No edit may be lost, and no object written again.
//!
//! With `--differing`, m2 has one setting and one edit of a manifest that the others lack. Both must be reported and left alone until
//! the operator decides. That needs release 0.3: later ones copy an edit to all masters.

use std::{path::Path, sync::Arc};

use anyhow::{Result, ensure};

use super::{
    testbed::Testbed,
    upgrade::{copy_package, create_cluster, install},
};
use crate::lifecycle::hosts::Host;

/// Changes if an object of the manifests is written again, or if a pod is replaced.
const OBJECTS: &str = "kubectl get configmap/edited configmap/seeded deployment/shop job/migrate \
    -o custom-columns=:.metadata.name,:.metadata.uid,:.metadata.resourceVersion,:.data.value; kubectl get pods -o name";
const MANIFESTS: &str = "cd /etc/xebec/manifests; find * -type f | sort | xargs sha256sum";
const EDIT_MANIFEST: &str = "sed -i s/first/second/ /etc/xebec/manifests/edited.yaml";
const ADD_SETTING: &str = "echo '    - anonymous-auth=false' >>/etc/xebec/config.yaml";
/// Masters restart one by one, which takes long in a development build.
const TIMEOUT: &str = "--timeout-seconds 180";

pub fn run(testbed: &mut Testbed, previous: &Path, is_differing: bool) -> Result<()> {
    let previous = copy_package(testbed, previous, "xebec-previous")?;
    let current = copy_package(testbed, &testbed.xebec, "xebec-current")?;
    let masters = [testbed.boot("m1", 11)?, testbed.boot("m2", 12)?, testbed.boot("m3", 13)?];
    let [m1, m2, _] = &masters;
    create_cluster(&masters, &testbed.boot_with_containerd("n1", 21)?, &previous)?;

    edit(&masters, if is_differing { &masters[1..2] } else { &masters })?;
    let objects = m1.script(OBJECTS)?;
    let manifests = m2.script(MANIFESTS)?;
    testbed.report(&format!("the last release runs with the edited files:\n{objects}"));

    masters.iter().try_for_each(|master| install(master, &current))?;
    testbed.report(&m1.script(&format!("xebec upgrade {TIMEOUT}"))?);
    if is_differing {
        resolve_differences(testbed, &masters)?;
    }

    testbed.report(
        &m1.eventually("xebec config show | tee shown; grep -q shop/workloads.yaml shown; grep -q 'retain.*7' shown")?,
    );
    for master in &masters {
        require_settings(master)?;
        ensure!(master.script(MANIFESTS)? == manifests, "the manifests of {} have changed", master.name);
    }

    apply_all_manifests(&masters, "first-pass")?;
    let after = m1.script(OBJECTS)?;
    ensure!(after == objects, "objects were written again:\n{after}");

    m1.script("kubectl delete job migrate")?;
    apply_all_manifests(&masters, "second-pass")?;
    let returned = m1.script("kubectl get job/migrate configmap/removed --ignore-not-found")?;
    ensure!(returned.is_empty(), "deleted objects have come back:\n{returned}");

    testbed.report(&format!("no edit is lost, and nothing was applied twice\n{}", m1.eventually("xebec status")?));
    Ok(())
}

/// Only the masters of `latest` get the last two edits.
fn edit(masters: &[Arc<Host>; 3], latest: &[Arc<Host>]) -> Result<()> {
    let operator = &masters[0];
    for master in masters {
        master.script(include_str!("upgrade-files.sh"))?;
    }
    operator
        .eventually("kubectl get configmap edited removed seeded; kubectl wait job/migrate --for=condition=Complete")?;
    operator.eventually("kubectl rollout status deployment/shop --timeout=1m")?;

    for master in masters {
        master.script("rm -f /etc/xebec/manifests/removed.yaml")?;
    }
    for master in latest {
        master.script(&format!("{EDIT_MANIFEST}; {ADD_SETTING}"))?;
    }
    operator.eventually(&format!("xebec upgrade {TIMEOUT}"))?;

    operator.eventually("kubectl wait configmap/edited --for=jsonpath={.data.value}=second")?;
    operator
        .script("kubectl delete configmap removed; kubectl patch configmap seeded -p 'data: {value: own}'")
        .map(drop)
}

fn resolve_differences(testbed: &Testbed, [m1, m2, m3]: &[Arc<Host>; 3]) -> Result<()> {
    testbed.report(&m1.eventually(
        "xebec status >status 2>&1 || true; cat status
        grep -q 'run different configurations' status; grep -q 'edited.yaml is missing or older on m1, m3' status",
    )?);

    for master in [m1, m3] {
        master.script("cd /etc/xebec; grep -q first manifests/edited.yaml; ! grep anonymous-auth config.yaml")?;
        master.script(EDIT_MANIFEST)?;
    }
    testbed.report(&m2.script(&format!("xebec config apply {TIMEOUT}"))?);
    Ok(())
}

/// Asks this master's own API server, by the added name.
fn require_settings(master: &Host) -> Result<()> {
    let Host { name, address, .. } = master;
    let curl = format!("curl -sS --cacert /etc/xebec/pki/ca.crt --resolve api.example.com:6443:{address}");
    let check = format!(
        "{curl} https://api.example.com:6443/version | grep Unauthorized
        kubectl --server=https://{address}:6443 create service nodeport {name} --tcp=80 --node-port=20000 --dry-run=server
        grep -q '\"name\":\"{name}\"' /var/lib/xebec/audit.log"
    );
    master.eventually(&check).map(drop)
}

/// Adds a file on one master, and deletes its object. Only a pass over all manifests puts that back, and this file sorts last.
fn apply_all_manifests([m1, _, m3]: &[Arc<Host>; 3], name: &str) -> Result<()> {
    let file = format!("/etc/xebec/manifests/z-{name}.yaml");
    m3.script(&format!("kubectl create configmap {name} --dry-run=client -o yaml >new; mv new {file}"))?;

    m1.eventually(&format!("test -e {file}; kubectl delete configmap {name} --wait=false"))?;
    m1.eventually(&format!("kubectl get configmap {name}")).map(drop)
}
