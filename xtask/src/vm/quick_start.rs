//! The README's "Run on one machine", with a binary that was built outside.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{
    Guest,
    machine::{Containerd, Machine},
};
use crate::wait;

/// It is outside the subnet that the reference cluster takes.
pub const MACHINE: Machine = Machine {
    containerd: Containerd::Untouched,
    memory_mib: 4_096,
    address: "192.0.2.200",
    gateway: "192.0.2.1",
    ..Machine::SMALL
};
const SERVE_MAX: Duration = Duration::from_secs(600);
const KUBECONFIG: &str = "export KUBECONFIG=/var/lib/xebec/cluster/kubeconfig";

pub fn run(guest: &Guest) -> Result<()> {
    // `cargo xtask up` builds the binary, and then runs this command.
    println!("{}", guest.run("xebec cluster up 2>&1")?);
    guest.run(&format!(
        "{KUBECONFIG}; cd /usr/share/doc/xebec
         kubectl apply -f examples/guestbook/ 2>&1
         kubectl rollout status deployment/frontend 2>&1"
    ))?;
    keeps_entry(guest, "first")?;
    println!("the guestbook answers at the README's address");

    guest.run("xebec cluster host kill m1 2>&1")?;
    wait::until("the other masters take a write", SERVE_MAX, || {
        guest.run(&format!("{KUBECONFIG}; kubectl scale deployment/frontend --replicas=2 2>&1"))
    })?;
    keeps_entry(guest, "second")?;
    println!("the cluster goes on without m1");

    guest.run("xebec cluster down 2>&1")?;
    let left = guest
        .run("ip netns; ip -brief link | grep xebec || pgrep -a xebec || ls -d /sys/fs/cgroup/xebec* 2>&- || true")?;
    ensure!(left.is_empty(), "`down` left {left}");
    println!("`down` left no namespace, interface, process or cgroup");
    Ok(())
}

fn keeps_entry(guest: &Guest, message: &str) -> Result<()> {
    let url = format!("http://10.77.0.200/cgi-bin/guestbook?message={message}");
    wait::until("the guestbook keeps an entry", SERVE_MAX, || {
        guest.run(&format!("timeout 30 busybox wget -qO- {url} | grep '<li>{message}'"))
    })
    .map(drop)
}
