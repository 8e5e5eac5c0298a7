//! A network namespace that is attached as a pod's is. The node's own packets do not pass the rules that its pods' do.
//!
//! It has the last address of each pod range, which `host-local` does not allocate in IPv4, and never gets to in IPv6. The kernel
//! removes the namespace, its link and its routes when the agent exits.

use std::{
    fs::File,
    io,
    net::{IpAddr, UdpSocket},
    thread,
};

use ipnet::IpNet;
use nix::sched::{CloneFlags, setns, unshare};
use xebec_machine::shell;

/// The host's end of the link. Those of pods begin with `veth` too, which a firewall's rules may match.
const LINK: &str = "vethxebec-probe";
/// Both ends have permanent neighbor entries, so the host's end needs no address.
const HOST_MAC: &str = "02:78:62:00:00:01";
const OWN_MAC: &str = "02:78:62:00:00:02";

pub(super) struct ProbeSandbox {
    namespace: File,
    pub(super) ranges: Vec<IpNet>,
}

impl ProbeSandbox {
    /// Replaces an earlier one. It blocks.
    pub(super) fn create(ranges: Vec<IpNet>) -> io::Result<Self> {
        // The kernel removes an earlier process's link only after a delay.
        shell::succeeds("ip", &["link", "delete", LINK]);

        let host = nix::unistd::gettid();
        let mut inside =
            format!("link add eth0 up address {OWN_MAC} type veth peer name {LINK} address {HOST_MAC} netns {host}\n");
        let mut outside = format!("link set {LINK} up\n");
        let mut default_routes = String::new();
        for address in ranges.iter().map(IpNet::broadcast) {
            let (gateway, flags) = if address.is_ipv4() { ("169.254.1.1", "") } else { ("fe80::1", "nodad") };
            inside += &format!("address add {address} dev eth0 {flags}\n");
            outside += &format!("neigh replace {address} lladdr {OWN_MAC} dev {LINK} nud permanent\n");
            outside += &format!("route replace {address} dev {LINK}\n");
            default_routes += &format!("neigh replace {gateway} lladdr {HOST_MAC} dev eth0 nud permanent\n");
            default_routes += &format!("route add default via {gateway} dev eth0 onlink\n");
        }

        let namespace = on_own_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            ip(&inside)?;
            File::open("/proc/thread-self/ns/net")
        })?;
        ip(&outside)?;

        // Only now does the link have a carrier, without which it keeps no neighbors.
        let sandbox = Self { namespace, ranges };
        sandbox.enter(|| ip(&default_routes))?;
        Ok(sandbox)
    }

    /// Whether the host still routes to it. A network manager may remove routes that are not its own.
    pub(super) fn is_attached(&self) -> bool {
        let has_route = |range: &IpNet| {
            let family = if range.addr().is_ipv4() { "-4" } else { "-6" };
            let routes = shell::run("ip", &[family, "route", "show", &range.broadcast().to_string(), "dev", LINK]);
            routes.is_ok_and(|routes| !routes.trim().is_empty())
        };
        self.ranges.iter().all(has_route)
    }

    pub(super) fn bind(&self, address: IpAddr) -> io::Result<UdpSocket> {
        self.enter(|| UdpSocket::bind((address, 0)))
    }

    fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_own_thread(|| {
            setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
            work()
        })
    }
}

/// A network namespace belongs to a thread, and to the programs that it starts.
fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().map_err(|_| io::Error::other("the sandbox's thread panicked"))?
    })
}

fn ip(commands: &str) -> io::Result<()> {
    shell::run_with_input("ip", &["-batch", "-"], commands).map(drop).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn is_answered(sandbox: &ProbeSandbox, server: &UdpSocket) -> bool {
        let address = server.local_addr().unwrap();
        let any = if address.is_ipv4() { "0.0.0.0" } else { "::" };
        let client = sandbox.bind(any.parse().unwrap()).unwrap();
        for socket in [&client, server] {
            socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        }

        client.send_to(&[1], address).unwrap();
        let Ok((_, sender)) = server.recv_from(&mut [0]) else { return false };
        server.send_to(&[2], sender).unwrap();
        client.recv(&mut [0]).is_ok()
    }

    #[test]
    fn its_packets_pass_the_hosts_firewall_as_a_pods_do_in_both_families() {
        let in_own_namespace = || {
            let sh = |script: &str| shell::run("sh", &["-ec", script]);
            if unshare(CloneFlags::CLONE_NEWNET).is_err() || sh("ip link set lo up; nft list tables").is_err() {
                return xebec_machine::skip::report("needs root and nft");
            }
            // Without `nodad` the address is tentative for a moment, and cannot be bound.
            sh("ip address add 10.96.0.10 dev lo; ip address add fd00:96::a dev lo nodad").unwrap();
            let servers = ["10.96.0.10:0", "[fd00:96::a]:0"].map(|address| UdpSocket::bind(address).unwrap());
            let ranges = ["10.244.1.0/24", "fd00:244:1::/64"].map(|range| range.parse().unwrap()).to_vec();

            let _replaced = ProbeSandbox::create(ranges.clone()).unwrap();
            let sandbox = ProbeSandbox::create(ranges).unwrap();
            assert!(servers.iter().all(|server| is_answered(&sandbox, server)));
            assert!(sandbox.is_attached());

            sh("nft 'table inet f { chain c { type filter hook input priority 0; iifname \"veth*\" drop; }; }'")
                .unwrap();
            assert!(!servers.iter().any(|server| is_answered(&sandbox, server)));

            sh(&format!("ip route flush dev {LINK}")).unwrap();
            assert!(!sandbox.is_attached());
        };
        thread::spawn(in_own_namespace).join().unwrap();
    }
}
