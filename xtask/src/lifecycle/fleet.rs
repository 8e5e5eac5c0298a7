//! `cargo xtask fleet`: five machines start at once with only their prepared files. The cluster then takes a change of its
//! configuration, turns down a bad one, upgrades its nodes, and revokes a certificate.

use std::thread;

use anyhow::{Context as _, Result, ensure};

use super::{CONTAINERS, Client, Host, Run, STEP_MAX, VIRTUAL_IP, prepare, start_runtime};
use crate::{build, conformance::cluster::start_registry, wait};

const MASTER_JOIN: &str = "join --role master --wait 5m --token-file";
const NODE_JOIN: &str =
    "join --wait 5m --allow-upgrades --node-label zone=a --node-taint spare:PreferNoSchedule --token-file";
/// A byte at its end gives the installed program another hash.
const INSTALL_OTHER_PROGRAM: &str = "cd /usr/bin; cp xebec xebec.other; echo >>xebec.other; mv xebec.other xebec";
/// It passes every check, but the store has this port already.
const BAD_FLAGS: &str = "store: [listen-metrics-urls=http://127.0.0.1:2379]";

pub fn run() -> Result<()> {
    let run = prepare()?;
    let masters = [run.boot("m1", 11)?, run.boot("m2", 12)?, run.boot("m3", 13)?];
    let nodes = [run.boot("n1", 21)?, run.boot("n2", 22)?];
    let mut registries = Vec::new();
    for node in &nodes {
        registries.push(start_registry(&node.namespace, &run.dir.join("images"), &run.dir, &[])?);
        start_runtime(node)?;
        node.run(INSTALL_OTHER_PROGRAM)?;
    }

    let result = install_at_once(&run, &masters, &nodes)
        .and_then(|()| serve_guestbook(&run, &masters[1], &nodes[0]))
        .and_then(|()| change_configuration(&masters))
        .and_then(|()| upgrade_nodes(&run, &masters[0], &nodes))
        .and_then(|()| revoke(&run, &masters[2]));

    // Also after a failure: the pods' cgroups outlive the hosts' namespaces.
    let resets = nodes.each_ref().map(|node| node.run("cp /var/lib/xebec/*.log /var/log/; xebec reset --yes --purge"));
    result.and(resets.into_iter().try_for_each(|reset| reset.map(drop)))
}

/// Runs `xebec WORDS`, and shows its output.
fn xebec(host: &Host, words: &str) -> Result<String> {
    let printed = host.run(&format!("xebec {words} 2>&1"));
    println!("{}# xebec {words}\n{}\n", host.name, printed.as_ref().map_or_else(ToString::to_string, Clone::clone));
    printed
}

fn require_failure(result: Result<String>, reason: &str) -> Result<()> {
    ensure!(result.is_err_and(|error| error.to_string().contains(reason)), "a command did not fail with `{reason}`");
    Ok(())
}

fn install_at_once(run: &Run, masters: &[Host; 3], nodes: &[Host; 2]) -> Result<()> {
    let dir = run.dir.join("prepared").display().to_string();
    xebec(&nodes[0], &format!("token prepare {dir} --server {VIRTUAL_IP}"))?;

    let commands = [
        (&nodes[0], format!("{NODE_JOIN} {dir}/node.token")),
        (&nodes[1], format!("{NODE_JOIN} {dir}/node.token")),
        (&masters[2], format!("{MASTER_JOIN} {dir}/master-3.token")),
        (&masters[1], format!("{MASTER_JOIN} {dir}/master-2.token")),
        (&masters[0], format!("init --virtual-ip {VIRTUAL_IP} --prepared {dir}/init.json")),
    ];
    thread::scope(|scope| {
        let running = commands.map(|(host, words)| scope.spawn(move || xebec(host, &words)));
        running.into_iter().try_for_each(|command| command.join().ok().context("a thread panicked")?.map(drop))
    })?;

    run.copy_kubeconfig(&masters[0])?;
    let taints = run.client.kubectl("get nodes --selector=zone=a --output=jsonpath={.items[*].spec.taints[*].key}")?;
    ensure!(taints.matches("spare").count() == 2, "the labelled nodes have the taints {taints}");
    Ok(())
}

/// Through the manifests directory of one master.
fn serve_guestbook(run: &Run, master: &Host, node: &Host) -> Result<()> {
    master.run(&format!(
        "cd {:?}; for file in *.yaml; do
           sed s,xebec.local/busybox,localhost:5000/private, $file >/etc/xebec/manifests/$file; done",
        build::root().join("examples/guestbook")
    ))?;

    wait::until("the guestbook runs", STEP_MAX, || {
        run.client.kubectl("rollout status deployment/backend deployment/frontend --timeout=1m")
    })?;
    wait::until("the guestbook keeps an entry", STEP_MAX, || {
        let page = Client::get(&format!("http://{}:30080/cgi-bin/guestbook?message=hello", node.address))?;
        ensure!(page.contains("<li>hello"), "it shows {page}");
        Ok(())
    })
}

fn change_configuration(masters: &[Host; 3]) -> Result<()> {
    let edit = |master: &Host, flags: &str| {
        master
            .run(&format!("echo '{{cluster: {{virtualIP: {VIRTUAL_IP}}}, args: {{{flags}}}}}' >/etc/xebec/config.yaml"))
    };
    let require_anonymous_access = |is_wanted: bool| {
        let has_it = |master: &Host| master.run("curl --insecure --fail https://127.0.0.1:6443/version").is_ok();
        ensure!(masters.iter().all(|master| has_it(master) == is_wanted), "a master runs with other settings");
        Ok(())
    };

    edit(&masters[1], "apiserver: [anonymous-auth=false]")?;
    xebec(&masters[1], "config diff")?;
    xebec(&masters[1], "config apply")?;
    require_anonymous_access(false)?;

    edit(&masters[2], BAD_FLAGS)?;
    require_failure(xebec(&masters[2], "config apply"), "last good configuration")?;
    require_anonymous_access(false)?;

    xebec(&masters[0], "config rollback")?;
    require_anonymous_access(true)?;
    xebec(&masters[0], "config show")?;
    wait::until("the cluster is healthy", STEP_MAX, || xebec(&masters[0], "status")).map(drop)
}

fn upgrade_nodes(run: &Run, master: &Host, nodes: &[Host; 2]) -> Result<()> {
    let containers = run.client.kubectl(CONTAINERS)?;
    xebec(master, "upgrade --nodes --selector kubernetes.io/hostname=n1")?;
    ensure!(run.client.kubectl(CONTAINERS)? == containers, "containers were restarted");

    run.client.kubectl("cordon n1")?;
    run.client.kubectl("create deployment kept --image=localhost:5000/pause:1")?;
    run.client.kubectl("rollout status deployment/kept --timeout=2m")?;
    run.client.kubectl("uncordon n1")?;
    run.client.kubectl("create poddisruptionbudget kept --selector=app=kept --min-available=1")?;
    require_failure(xebec(master, "upgrade --nodes --drain --force --timeout-seconds 10"), "disruption budget")?;

    run.client.kubectl("delete poddisruptionbudget kept")?;
    xebec(master, "upgrade --nodes --drain --force")?;
    ensure!(!run.client.kubectl("get nodes")?.contains("SchedulingDisabled"), "a node is still cordoned");

    let hash = |host: &Host| host.run("sha256sum /usr/bin/xebec");
    for node in nodes {
        ensure!(hash(node)? == hash(master)?, "{} has another program than the masters", node.name);
    }
    Ok(())
}

fn revoke(run: &Run, master: &Host) -> Result<()> {
    let file = run.dir.join("ann.kubeconfig").display().to_string();
    let whoami = || run.client.kubectl(&format!("auth whoami --kubeconfig={file}"));

    for subject in ["--user ann", &file] {
        xebec(master, &format!("kubeconfig create ann --output {file}"))?;
        wait::until("a new certificate is accepted", STEP_MAX, whoami)?;
        xebec(master, &format!("certs revoke {subject}"))?;
        wait::until("it is rejected", STEP_MAX, || require_failure(whoami(), "Unauthorized"))?;
    }
    xebec(master, "certs revoked")?;
    require_failure(xebec(master, "certs revoke /etc/xebec/admin.kubeconfig"), "may use this certificate")
}
