//! Sends packets as pods would, from network namespaces that exist for a moment. Reading a firewall's rules cannot tell
//! what they let pass.

use std::{
    fs,
    net::{Ipv4Addr, UdpSocket},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, unshare};
use xebec_machine::shell;

/// The host's ends of the veth pairs. Those of pods begin with `veth` too, which a firewall's rules may match.
pub(super) const LINKS: [&str; 2] = ["vethxebec0", "vethxebec1"];
const ATTEMPTS: usize = 4;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);
const DNS_PORT: u16 = 53;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reachability {
    pub(super) pod_to_pod: bool,
    pub(super) pod_to_dns: bool,
}

/// A socket in a namespace of its own. The kernel removes the namespace and its links with the socket, also after a crash.
struct Sandbox {
    link: &'static str,
    socket: UdpSocket,
}

pub(super) fn run(pod_cidr: Ipv4Net, dns: Ipv4Addr) -> Result<Reachability> {
    // The end of the range is allocated last.
    let mut addresses = pod_cidr.hosts().rev();
    let client = Sandbox::create(LINKS[0], addresses.next().context("the pod range is empty")?, dns)?;
    let server = Sandbox::create(LINKS[1], addresses.next().context("the pod range is too small")?, dns)?;
    let resolver = UdpSocket::bind((dns, DNS_PORT)).with_context(|| format!("failed to listen on {dns}:{DNS_PORT}"))?;

    Ok(Reachability {
        pod_to_pod: arrives(&client.socket, &server.socket)? && arrives(&server.socket, &client.socket)?,
        pod_to_dns: arrives(&client.socket, &resolver)? && arrives(&resolver, &client.socket)?,
    })
}

/// False where that cannot be tried.
pub(super) fn lacks_vxlan() -> bool {
    let in_own_namespace = || {
        unshare(CloneFlags::CLONE_NEWNET).is_ok()
            && ip(&["link set lo up".to_owned()]).is_ok()
            && ip(&["link add probe type vxlan id 1 dstport 8472".to_owned()]).is_err()
    };
    thread::spawn(in_own_namespace).join().unwrap_or(false)
}

fn arrives(from: &UdpSocket, to: &UdpSocket) -> Result<bool> {
    let destination = to.local_addr()?;
    to.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    Ok((0..ATTEMPTS).any(|_| from.send_to(&[0], destination).is_ok() && to.recv(&mut [0]).is_ok()))
}

impl Sandbox {
    fn create(link: &'static str, address: Ipv4Addr, gateway: Ipv4Addr) -> Result<Self> {
        // A namespace belongs to a thread, and to the programs that it starts.
        let host = nix::unistd::gettid();
        let inside = thread::spawn(move || -> Result<UdpSocket> {
            unshare(CloneFlags::CLONE_NEWNET).context("failed to create a network namespace")?;
            ip(&[
                format!("link add eth0 up type veth peer name {link} netns {host}"),
                format!("address add {address} peer {gateway} dev eth0"),
                format!("route add default via {gateway}"),
            ])?;
            Ok(UdpSocket::bind((address, 0))?)
        });
        let sandbox = Self { link, socket: inside.join().map_err(|_| anyhow!("the probe's thread panicked"))?? };

        ip(&[format!("link set {link} up"), format!("address add {gateway} peer {address} dev {link}")])?;
        fs::write(format!("/proc/sys/net/ipv4/conf/{link}/forwarding"), "1")?;
        Ok(sandbox)
    }
}

impl Drop for Sandbox {
    /// The kernel's own removal is asynchronous, and the next probe needs the name.
    fn drop(&mut self) {
        if let Err(error) = ip(&[format!("link delete {}", self.link)]) {
            tracing::debug!(%error, "failed to delete the link of a probe");
        }
    }
}

fn ip(commands: &[String]) -> Result<()> {
    shell::run_with_input("ip", &["-batch", "-"], &(commands.join("\n") + "\n")).map(drop)
}
