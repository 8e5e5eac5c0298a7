//! The cluster's network: one network namespace per host, attached to a bridge by a veth pair.

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use xebec_machine::shell::{run, succeeds};

use crate::{ClusterSpec, Host, Placement, spec::ROUTED_WORKER};

pub(crate) const IPV6_POD_CIDR: &str = "fd00:244::/56";
pub(crate) const IPV6_SERVICE_CIDR: &str = "fd00:96::/112";
/// The last address byte of the router on both its subnets.
const ROUTER: u8 = 2;

/// A host's IPv6 address in a dual-stack cluster: `fd00:77:1::21` for `10.77.1.21`.
pub fn ipv6(address: Ipv4Addr) -> Ipv6Addr {
    let [_, b, c, d] =
        address.octets().map(u16::from).map(|byte| byte / 100 * 0x100 + byte / 10 % 10 * 0x10 + byte % 10);
    Ipv6Addr::new(0xfd00, b, c, 0, 0, 0, 0, d)
}

/// Runs `ip` in a namespace; in the machine's own without one.
fn ip(namespace: Option<&str>, command: &str) -> Result<()> {
    let namespace = namespace.into_iter().flat_map(|name| ["-n", name]);
    run("ip", &namespace.chain(command.split(' ')).collect::<Vec<_>>()).map(drop)
}

fn set_address(spec: &ClusterSpec, namespace: Option<&str>, link: &str, address: Ipv4Addr) -> Result<()> {
    ip(namespace, &format!("addr replace {address}/24 dev {link}"))?;
    if spec.is_dual_stack() {
        ip(namespace, &format!("addr replace {}/64 dev {link} nodad", ipv6(address)))?;
    }
    ip(namespace, &format!("link set {link} up"))
}

/// A route to the subnet of `to`, or the default route.
fn set_route(spec: &ClusterSpec, namespace: &str, to: Option<Ipv4Addr>, via: Ipv4Addr) -> Result<()> {
    ip(Some(namespace), &format!("route replace {} via {via}", to.map_or("default".into(), |to| format!("{to}/24"))))?;
    if spec.is_dual_stack() {
        let to = to.map_or("default".into(), |to| format!("{}/64", ipv6(to)));
        ip(Some(namespace), &format!("-6 route replace {to} via {}", ipv6(via)))?;
    }
    Ok(())
}

/// Creates the bridge, unless it exists.
pub fn ensure_bridge(spec: &ClusterSpec) -> Result<()> {
    let Placement::Namespaces { subnet } = spec.placement else { return Ok(()) };
    let bridge = spec.bridge();
    if !succeeds("ip", &["link", "show", &bridge]) {
        // Without an address of its own, a bridge takes the lowest of its ports'. That would change when a host joins or is
        // cut off, and the other hosts would send to the old one until their neighbor caches expire, for about 30 s.
        let address = format!("02:00:0a:4d:{subnet:02x}:01");
        run("ip", &["link", "add", &bridge, "address", &address, "type", "bridge"])?;
    }
    set_address(spec, None, &bridge, Ipv4Addr::new(10, 77, subnet, 1))
}

/// Creates a host's namespace and attaches it to the bridge, unless that is done.
pub fn ensure_host(spec: &ClusterSpec, host: &Host) -> Result<()> {
    let (Some(namespace), Placement::Namespaces { subnet }) = (&host.network_namespace, spec.placement) else {
        return Ok(());
    };

    let near = |last| Ipv4Addr::new(10, 77, subnet, last);
    let far = |last| Ipv4Addr::new(10, 79, subnet, last);
    ensure_namespace(namespace)?;
    if host.number() != Some(ROUTED_WORKER) {
        attach(spec, namespace, host.address)?;
        set_route(spec, namespace, Some(far(0)), near(ROUTER))?;
        return set_route(spec, namespace, None, near(1));
    }

    // The router knows the hosts' subnets and nothing of the pods'.
    let router = &router(spec);
    ensure_namespace(router)?;
    attach(spec, router, near(ROUTER))?;
    if !succeeds("ip", &["-n", router, "link", "show", "eth1"]) {
        ip(Some(router), &format!("link add eth1 type veth peer name eth0 netns {namespace}"))?;
    }
    set_address(spec, Some(router), "eth1", far(ROUTER))?;

    let forward = "for file in ipv4/ip_forward ipv6/conf/all/forwarding; do [ ! -e /proc/sys/net/$file ] || echo 1 > /proc/sys/net/$file; done";
    run("ip", &["netns", "exec", router, "sh", "-c", forward])?;

    set_address(spec, Some(namespace), "eth0", host.address)?;
    set_route(spec, namespace, None, far(ROUTER))
}

fn router(spec: &ClusterSpec) -> String {
    format!("{}-rt", spec.name)
}

fn ensure_namespace(namespace: &str) -> Result<()> {
    if !succeeds("ip", &["netns", "exec", namespace, "true"]) {
        // A name left behind by a reboot is a plain file that no longer holds a namespace.
        if std::path::Path::new("/run/netns").join(namespace).exists() {
            run("ip", &["netns", "del", namespace])?;
        }
        run("ip", &["netns", "add", namespace])?;
    }
    ip(Some(namespace), "link set lo up")
}

/// The bridge's end of the veth pair has the namespace's name.
fn attach(spec: &ClusterSpec, namespace: &str, address: Ipv4Addr) -> Result<()> {
    if !succeeds("ip", &["link", "show", namespace]) {
        ip(None, &format!("link add {namespace} type veth peer name eth0 netns {namespace}"))?;
    }
    ip(None, &format!("link set {namespace} master {} up", spec.bridge()))?;
    set_address(spec, Some(namespace), "eth0", address)
}

/// Removes a host's namespace and veth pair.
pub fn remove_host(spec: &ClusterSpec, host: &Host) -> Result<()> {
    let Some(namespace) = &host.network_namespace else { return Ok(()) };
    if host.number() == Some(ROUTED_WORKER) {
        remove_namespace(&router(spec))?;
    }
    remove_namespace(namespace)
}

fn remove_namespace(namespace: &str) -> Result<()> {
    // The veth pair first: deleting the namespace removes it too, but asynchronously.
    if succeeds("ip", &["link", "show", namespace]) {
        run("ip", &["link", "del", namespace])?;
    }
    if std::path::Path::new("/run/netns").join(namespace).exists() {
        run("ip", &["netns", "del", namespace])?;
    }
    Ok(())
}

/// Removes the bridge.
pub fn remove_bridge(spec: &ClusterSpec) -> Result<()> {
    let bridge = spec.bridge();
    if spec.has_hosts() && succeeds("ip", &["link", "show", &bridge]) {
        run("ip", &["link", "del", &bridge])?;
    }
    Ok(())
}
