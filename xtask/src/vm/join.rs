//! `xebec join` on an unprepared machine, and what only a whole machine shows.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::{
    Guest, features,
    master::{Master, STEP_MAX},
};
use crate::wait;

/// FORWARD as Docker leaves it at every boot, INPUT closed to pods, and an uplink with a small MTU.
const FIREWALL: &str = r"cat >/etc/systemd/system/drop.service <<END
[Service]
Type=oneshot
ExecStart=iptables -P FORWARD DROP
[Install]
WantedBy=multi-user.target
END
systemctl enable --now drop
iptables -A INPUT ! -s 10.77.0.0/24 ! -i lo -j DROP
ip link set $(ip route show default | cut -d' ' -f5) mtu 1400";
/// Of the machine's 2 GiB.
const EVICTION: &str = "eviction-hard=memory.available<900Mi";
const HOG: &str = "for i in $(seq 24); do dd if=/dev/zero of=/v/$i bs=1M count=48; sleep 1; done; sleep 86400";
const SERVER: &str = "echo started >>/v/index.html; trap exit TERM; httpd -f -p 80 -h /v & wait";

pub fn run(master: &Master, guest: &Guest) -> Result<()> {
    joins(master, guest)?;
    pods_reach_each_other(master)?;

    // Reported last, since a boot takes long.
    let features = features::run(master, guest);
    outlives_a_reboot(master, guest)?;
    evicts_under_memory_pressure(master)?;

    guest.run("xebec reset --yes 2>&1")?;
    let left = guest
        .run("(iptables -S; nft list tables; ip link; cat /proc/mounts) | grep -i -e xebec -e kubelet/pods || true")?;
    ensure!(left.is_empty(), "reset left {left}");
    println!("`xebec reset` left no rule, interface or mount");
    features
}

fn joins(master: &Master, guest: &Guest) -> Result<()> {
    let flags = [&features::NODE_FLAGS[..], &[EVICTION]].concat();
    let config = json!({"args": {"node": flags}});
    guest.run(&format!(
        "{FIREWALL}\n{}\nmkdir -p /etc/xebec; echo '{config}' >/etc/xebec/config.yaml",
        features::SETUP
    ))?;

    let join = master.join_command()? + " 2>&1";
    let rejection = guest.run(&join).err().context("the machine joined although pods would have no DNS")?.to_string();
    // Not those for FORWARD, which the agent must open by itself.
    let remedy = rejection.lines().find(|line| line.contains("iptables -I INPUT")).context(rejection.clone())?;
    guest.run(remedy)?;
    println!("`xebec join` rejected the firewall, and printed: {}", remedy.trim());

    master.join(guest)
}

fn pods_reach_each_other(master: &Master) -> Result<()> {
    for name in ["client", "server"] {
        let container =
            json!({"resources": {"requests": {"memory": "32Mi"}}, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        master.create_pod(name, json!({"volumes": [{"name": "v", "emptyDir": {}}]}), container, SERVER)?;
    }
    master.kubectl(&["expose", "pod/server", "--port=80"], "")?;

    master.expect_in("client", "timeout 20 wget -qO- server", "started")?;
    // A new cluster uses VXLAN, which takes 50 bytes.
    master.expect_in("client", "cat /sys/class/net/eth0/mtu", "1350")?;
    println!("a pod reaches another by its Service's name, and its packets fit the uplink's MTU");
    Ok(())
}

fn outlives_a_reboot(master: &Master, guest: &Guest) -> Result<()> {
    let boot_id = || master.field("node/vm", ".status.nodeInfo.bootID");
    let before = boot_id()?;
    guest.run("systemd-run --on-active=1 systemctl reboot")?;
    wait::until("the node reports a new boot", STEP_MAX * 2, || {
        ensure!(boot_id()? != before, "its boot ID is unchanged");
        Ok(())
    })?;

    master.expect_in("client", "timeout 20 wget -qO- server", "started\nstarted")?;
    guest.run("iptables -S | grep 'P FORWARD DROP'")?;
    let leases = guest.run("ls /var/lib/xebec/node/cni-leases/xebec | grep ^10")?;
    let addresses = master.field("pod/server", ".status.podIPs[*].ip")?;
    ensure!(
        leases.lines().count() == 2 && !addresses.contains(' '),
        "two pods hold {leases}, and one reports {addresses}"
    );
    println!("after a reboot the pods reach each other, with their data and one address each");
    Ok(())
}

fn evicts_under_memory_pressure(master: &Master) -> Result<()> {
    let spec = json!({"volumes": [{"name": "v", "emptyDir": {"medium": "Memory"}}]});
    master.create_pod("hog", spec, json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}), HOG)?;
    let status = master.wait_ended("hog")?;
    ensure!(status["reason"] == "Evicted", "the pod was not evicted: {status}");

    master.expect_in("client", "timeout 20 wget -qO- server", "started\nstarted")?;
    println!("only the pod above its requests was evicted: {}", status["message"]);
    Ok(())
}
