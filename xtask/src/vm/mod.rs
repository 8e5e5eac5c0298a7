//! `cargo xtask vm`: a node on an ordinary Debian machine (systemd, cgroup v2, systemd-resolved) joins the reference cluster,
//! and then a fresh machine becomes a cluster of its own.
//! See `docs/testing/scenarios.md`.

mod checks;
mod disk;
mod guest;
mod installation;

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::json;
use xebec_machine::{preflight, shell};

use crate::{
    build::{self, Need, Profile},
    conformance::{cluster::IsolatedCluster, images, oci::Store, programs},
    dist,
};
use guest::Guest;

/// The address of the cluster's bridge, where the registry and the name server listen.
const HOST_ADDRESS: &str = "10.77.0.1";
const GUEST_ADDRESS: &str = "10.77.0.200";
/// The registry, by a name that only the name server knows.
const REGISTRY: &str = "registry.example.test:5000";
/// The registry's `user:password`, in base64.
const REGISTRY_AUTH: &str = "bm9kZTpzZXNhbWU=";
/// The programs that build and run the machine, and the Debian package of each.
const PROGRAMS: [(&str, &str); 5] = [
    ("debootstrap", "debootstrap"),
    ("dnsmasq", "dnsmasq-base"),
    ("mke2fs", "e2fsprogs"),
    ("nc.openbsd", "netcat-openbsd"),
    ("qemu-system-x86_64", "qemu-system-x86"),
];

/// Flags of `cargo xtask vm`.
#[derive(Args)]
pub struct Flags {
    /// Debian release of the machine: bookworm has containerd 1.6, trixie 1.7, forky 2
    #[arg(long, default_value = "bookworm")]
    suite: String,
    /// QEMU's accelerator: tcg emulates, kvm needs /dev/kvm
    #[arg(long, default_value = "tcg", value_parser = ["tcg", "kvm"])]
    accel: String,
    /// Only install the machine's root file system in the cache
    #[arg(long)]
    prepare: bool,
    /// Only the second boot, in which the machine is a cluster of its own
    #[arg(long)]
    skip_join: bool,
}

/// Builds the machine, joins it to a reference cluster of its own, checks it, and removes both.
pub fn run(flags: &Flags) -> Result<()> {
    ensure!(preflight::is_root(), "debootstrap and the reference cluster need root");
    build::install_missing(Need::Cluster)?;
    let missing = PROGRAMS.iter().filter(|(program, _)| shell::find_program(program).is_none());
    build::install(&missing.map(|(_, package)| *package).collect::<Vec<_>>())?;
    let dir = std::path::absolute(build::cache_dir().join("vm").join(&flags.suite))?;
    let root = disk::ensure_root(&dir, &flags.suite)?;
    if flags.prepare {
        return Ok(());
    }
    IsolatedCluster::check_no_other()?;
    let (xebec, kubectl) = (build::xebec(Profile::Release)?, programs::kubectl()?);
    disk::install(&root, &dist::package(&xebec, &dir)?.deb, &kubectl)?;
    let images = dir.join("images");
    write_images(&images)?;
    let cluster = IsolatedCluster::new(xebec);
    let result = cluster.up().and_then(|()| {
        let _registry = cluster.start_private_registry(&images, &dir, HOST_ADDRESS, REGISTRY_AUTH)?;
        let boot = |check: &dyn Fn(&Guest) -> Result<()>| {
            let image = disk::write_image(&dir, &root)?;
            let guest = Guest::boot(&dir, &root, &image, &flags.accel);
            fs::remove_file(image)?;
            let guest = guest?;
            check(&guest).inspect_err(|_| guest.save_journal(&dir.join("journal.log")))
        };
        if !flags.skip_join {
            boot(&|guest| checks::run(&cluster, &kubectl, guest))?;
        }
        boot(&installation::run)
    });
    result.and(cluster.down())
}

/// Writes `pause:1`, and a busybox as `private:1`.
pub fn write_images(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    let store = Store::create(dir)?;
    let pause = store.layer(images::pause)?;
    store.image("pause:1", &[&pause], json!({"Entrypoint": ["/pause"]}))?;
    store.image("private:1", &[&store.layer(images::base)?], json!({"Cmd": ["sleep", "86400"]}))
}
