//! Preflight checks: packages, kernel features and ports that the reference cluster needs.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
};

use anyhow::{Result, bail};

use crate::{entrance, shell};

/// A loopback address that only a wildcard listener occupies.
const ANY_OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 255, 255, 254));

/// Programs the reference cluster runs, and the Debian package each comes from.
pub const PROGRAMS: [(&str, &str); 11] = [
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("nsenter", "util-linux"),
    ("setsid", "util-linux"),
    ("tar", "tar"),
    ("conntrack", "conntrack"),
    ("kubectl", "kubernetes-client"),
    ("busybox", "busybox-static"),
];

/// Where Debian's `containernetworking-plugins` puts its programs.
pub const CNI_BIN_DIR: &str = "/usr/lib/cni";
/// The static busybox that the images are made of.
pub const BUSYBOX: &str = "/bin/busybox";

/// Debian packages that are missing on this machine. A cluster starts without kubectl, which Ubuntu does not package.
pub fn missing_packages() -> Vec<&'static str> {
    let mut missing: Vec<_> = PROGRAMS
        .iter()
        .filter(|(program, _)| *program != "kubectl")
        .filter(|(program, _)| !shell::succeeds("sh", &["-c", &format!("command -v {program}")]))
        .map(|(_, package)| *package)
        .collect();
    if !Path::new(CNI_BIN_DIR).join("ptp").exists() {
        missing.push("containernetworking-plugins");
    }
    // Debian's package `busybox` has the same path, and the images have no libc.
    if is_linked_dynamically(BUSYBOX) {
        missing.push("busybox-static");
    }

    missing.sort_unstable();
    missing.dedup();
    missing
}

/// A dynamically linked program names its loader right after its ELF headers.
fn is_linked_dynamically(program: &str) -> bool {
    const HEADERS_BYTES: usize = 4096;
    let content = std::fs::read(program).unwrap_or_default();
    content[..content.len().min(HEADERS_BYTES)].windows(4).any(|part| part == b"/ld-")
}

/// Whether this process may make namespaces and mounts.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Checks that the kernel supports the cluster's namespaces and containers.
///
/// # Errors
/// Names the missing feature.
pub fn check_kernel() -> Result<()> {
    if !is_root() {
        bail!(
            "the reference cluster makes network namespaces and containers and needs root: run it with sudo, or start one without containers: {} up --hollow 2",
            entrance()
        );
    }
    check_probe_packages(&missing_packages())?;

    let probe = format!("xebec-probe-{}", std::process::id());
    if !shell::succeeds("ip", &["netns", "add", &probe]) {
        bail!("this kernel (or sandbox) does not allow network namespaces: `ip netns add` failed");
    }
    let nftables = shell::succeeds("ip", &["netns", "exec", &probe, "nft", "add", "table", "ip", "probe"]);
    let veth = shell::succeeds("ip", &["-n", &probe, "link", "add", "pv0", "type", "veth", "peer", "name", "pv1"]);
    shell::run("ip", &["netns", "del", &probe])?;

    if !nftables {
        bail!("this kernel has no nftables (module nf_tables), which the service proxy needs");
    }
    if !veth {
        bail!("this kernel has no virtual Ethernet pairs (module veth), which connect the hosts");
    }

    let filesystems = std::fs::read_to_string("/proc/filesystems")?;
    if !filesystems.contains("overlay") && !shell::succeeds("modprobe", &["overlay"]) {
        bail!("this kernel has no overlay file system (module overlay), which containers' images need");
    }
    Ok(())
}

/// Without `ip` or `nft` the probes would fail, and the kernel would get the blame.
fn check_probe_packages(missing: &[&str]) -> Result<()> {
    let lacks_probe = missing.iter().any(|package| ["iproute2", "nftables"].contains(package));
    if lacks_probe { check_none_missing(missing) } else { Ok(()) }
}

/// Checks that a list of [`missing_packages`] is empty.
///
/// # Errors
/// Gives the command that installs them.
pub fn check_none_missing(missing: &[&str]) -> Result<()> {
    if !missing.is_empty() {
        bail!("missing Debian packages: apt-get install {}", missing.join(" "));
    }
    Ok(())
}

/// Checks that an address can still be listened on.
///
/// # Errors
/// The address is in use.
pub fn check_port_free(address: SocketAddr) -> Result<()> {
    match TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            bail!(
                "port {0} is in use: stop what listens there (ss -ltnp 'sport = :{0}'), then try again",
                address.port()
            )
        }
        // The address is not assigned yet, so only a wildcard listener can conflict: probe for one.
        Err(_) if address.ip() != ANY_OTHER => check_port_free(SocketAddr::new(ANY_OTHER, address.port())),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_probe_program_is_reported_with_all_missing_packages() {
        let refusal = check_probe_packages(&["nftables", "runc"]).unwrap_err();
        assert_eq!(refusal.to_string(), "missing Debian packages: apt-get install nftables runc");
        check_probe_packages(&["runc"]).unwrap();
    }

    #[test]
    fn an_address_to_come_is_in_use_by_who_listens_on_all() {
        let to_come = |port| SocketAddr::new(Ipv4Addr::new(198, 51, 100, 1).into(), port);
        let listen = |address: Ipv4Addr| TcpListener::bind((address, 0)).unwrap();
        let on_all = listen(Ipv4Addr::UNSPECIFIED);
        let on_one = listen(Ipv4Addr::LOCALHOST);
        let refusal = check_port_free(to_come(on_all.local_addr().unwrap().port())).unwrap_err();
        assert!(refusal.to_string().contains("is in use"));
        check_port_free(to_come(on_one.local_addr().unwrap().port())).unwrap();
    }

    #[test]
    fn a_shell_needs_its_loader_and_a_missing_program_does_not() {
        assert!(is_linked_dynamically("/bin/sh") && !is_linked_dynamically("/absent"));
    }
}
