//! `cargo xtask upgrade`: a cluster of the last release takes this build, one machine at a time.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::{
    poll::Polls,
    testbed::{Testbed, join_commands},
};
use crate::{build, lifecycle::hosts::Host};

pub fn run(testbed: &mut Testbed, previous: &Path) -> Result<()> {
    let previous = previous.canonicalize().with_context(|| format!("failed to find {}", previous.display()))?;
    let masters = [testbed.boot("m1", 11)?, testbed.boot("m2", 12)?, testbed.boot("m3", 13)?];
    let node = testbed.boot_with_containerd("n1", 21)?;
    for host in masters.iter().chain([&node]) {
        install(host, &previous)?;
    }

    let first = &masters[0];
    let printed = first.script("xebec init")?;
    node.configure_node()?;
    for (host, join) in [&masters[1], &masters[2], &node].into_iter().zip(join_commands(&printed)?) {
        host.script(join)?;
    }

    let guestbook = build::root().join("examples/guestbook");
    first.script(&format!("kubectl apply -f {guestbook:?}; kubectl rollout status deployment --timeout=3m"))?;
    let visit =
        |query: &str| format!("curl -sSf -m 10 {}:30080/cgi-bin/guestbook{query} | grep -q '<li>signed'", node.address);
    first.eventually(&visit("?message=signed"))?;
    let containers = first.containers_on("n1")?;
    testbed.report(&format!("the last release serves the guestbook:\n{}", first.eventually("xebec status")?));

    let polls = Polls::during(first, &visit(""), || {
        for master in &masters {
            restart(master, "master", &testbed.xebec)?;
            master.eventually("xebec status")?;
            master
                .eventually("kubectl get secret guestbook -o jsonpath={.data.word} | base64 -d | grep open-sesame")?;
        }
        Ok(())
    })?;
    testbed.report(&format!("the masters are upgraded; all {} polls succeeded", polls.require_no_failure()?));

    // Not polled: the front end needs DNS, which pauses with the only node's agent.
    restart(&node, "node", &testbed.xebec)?;
    first.script("kubectl scale deployment/frontend --replicas=4; kubectl rollout status deployment --timeout=3m")?;
    let after = first.containers_on("n1")?;
    ensure!(containers.lines().all(|line| after.contains(line)), "containers were restarted:\n{containers}\n\n{after}");

    first.script("kubectl delete pod -l tier=backend")?;
    first.eventually(&visit(""))?;
    testbed.report(&format!(
        "no container restarted, and a new pod has the old volume:\n{}",
        first.eventually("xebec status")?
    ));
    Ok(())
}

fn install(host: &Host, binary: &Path) -> Result<()> {
    host.script(&format!("ln -sf {binary:?} /usr/local/bin/xebec")).map(drop)
}

fn restart(host: &Host, service: &str, binary: &Path) -> Result<()> {
    install(host, binary)?;
    host.stop_service(service)?;
    host.script(&format!("setsid xebec run {service} >>/var/lib/xebec/{service}.log 2>&1 &")).map(drop)
}
