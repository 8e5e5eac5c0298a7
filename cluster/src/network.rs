//! The cluster's network: one network namespace per host, attached to a bridge by a veth pair.

use anyhow::Result;
use xebec_machine::shell::{run, succeeds};

use crate::{ClusterSpec, Host, Placement};

/// Creates the bridge, unless it exists.
pub fn ensure_bridge(spec: &ClusterSpec) -> Result<()> {
    let Placement::Namespaces { subnet } = spec.placement else { return Ok(()) };
    let bridge = spec.bridge();
    if !succeeds("ip", &["link", "show", &bridge]) {
        run("ip", &["link", "add", &bridge, "type", "bridge"])?;
    }
    run("ip", &["addr", "replace", &format!("10.77.{subnet}.1/24"), "dev", &bridge])?;
    run("ip", &["link", "set", &bridge, "up"])?;
    Ok(())
}

/// Creates a host's namespace and attaches it to the bridge, unless that is done.
pub fn ensure_host(spec: &ClusterSpec, host: &Host) -> Result<()> {
    let (Some(namespace), Placement::Namespaces { subnet }) = (&host.network_namespace, spec.placement) else {
        return Ok(());
    };
    if !succeeds("ip", &["netns", "exec", namespace, "true"]) {
        // A name left behind by a reboot is a plain file that no longer holds a namespace.
        if std::path::Path::new("/run/netns").join(namespace).exists() {
            run("ip", &["netns", "del", namespace])?;
        }
        run("ip", &["netns", "add", namespace])?;
    }
    let veth = veth(spec, host);
    if !succeeds("ip", &["link", "show", &veth]) {
        run("ip", &["link", "add", &veth, "type", "veth", "peer", "name", "eth0", "netns", namespace])?;
    }
    run("ip", &["link", "set", &veth, "master", &spec.bridge(), "up"])?;
    run("ip", &["-n", namespace, "link", "set", "lo", "up"])?;
    run("ip", &["-n", namespace, "addr", "replace", &format!("{}/24", host.address), "dev", "eth0"])?;
    run("ip", &["-n", namespace, "link", "set", "eth0", "up"])?;
    run("ip", &["-n", namespace, "route", "replace", "default", "via", &format!("10.77.{subnet}.1")])?;
    Ok(())
}

/// Removes a host's namespace and veth pair.
pub fn remove_host(spec: &ClusterSpec, host: &Host) -> Result<()> {
    let Some(namespace) = &host.network_namespace else { return Ok(()) };
    // The veth pair first: deleting the namespace removes it too, but asynchronously.
    let veth = veth(spec, host);
    if succeeds("ip", &["link", "show", &veth]) {
        run("ip", &["link", "del", &veth])?;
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

fn veth(spec: &ClusterSpec, host: &Host) -> String {
    format!("{}-{}", spec.name, host.name)
}
