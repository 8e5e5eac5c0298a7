//! `cargo xtask vm`: Xebec on an ordinary Debian machine, with systemd, cgroup v2 and systemd-resolved.
//! See `docs/testing/scenarios.md`.

mod checks;
mod disk;
mod features;
mod guest;
mod installation;
mod join;
mod machine;
mod master;
mod quick_start;
mod resources;
mod specs;
mod unattended;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::json;
use xebec_machine::preflight;

use crate::{
    build::{self, Need, Profile},
    conformance::{cluster::IsolatedCluster, images, oci::Store, programs, suite},
    dist,
};
use guest::Guest;
use machine::{Containerd, Machine};
use master::Master;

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
    #[arg(long, default_value = "trixie")]
    suite: String,
    /// QEMU's accelerator: tcg emulates, kvm needs /dev/kvm
    #[arg(long, default_value = "tcg", value_parser = ["tcg", "kvm"])]
    accel: String,
    /// Only install the machine's root file system in the cache
    #[arg(long)]
    prepare: bool,
    /// The scenarios to run, each on a fresh disk
    #[arg(long, value_delimiter = ',', default_value = "agent,join,init,unattended,up,resources")]
    only: Vec<Scenario>,
    /// How long the scenario `conformance` runs specs
    #[arg(long, value_name = "MINUTES", default_value_t = 120)]
    specs_time: u64,
    /// The same as --only=init
    #[arg(long, conflicts_with = "only")]
    skip_join: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// `xebec node` joins the reference cluster
    Agent,
    /// `xebec join` with containerd's upstream defaults and a firewall; kernel features, a reboot, eviction
    Join,
    /// `xebec init --with-node`
    Init,
    /// `xebec init --prepared` with Debian's untouched containerd, and the guestbook
    Unattended,
    /// The README's `up`, and the guestbook
    Up,
    /// Slices, memory QoS, swap, the CPU, memory and topology managers, and the watchdog
    Resources,
    /// Upstream's `NodeConformance` specs
    Conformance,
}

/// What the scenarios have in common.
struct Host<'a> {
    flags: &'a Flags,
    dir: PathBuf,
    /// The machine's file system, with the package.
    root: PathBuf,
    images: PathBuf,
    xebec: PathBuf,
    kubectl: PathBuf,
    cluster: IsolatedCluster,
}

/// Builds the machine, and boots it for each scenario.
pub fn run(flags: &Flags) -> Result<()> {
    ensure!(preflight::is_root(), "debootstrap and the reference cluster need root");
    build::install_missing(Need::Cluster)?;
    build::install_programs(&PROGRAMS)?;

    let dir = std::path::absolute(build::cache_dir().join("vm").join(&flags.suite))?;
    let root = disk::ensure_root(&dir, &flags.suite)?;
    if flags.prepare {
        return Ok(());
    }

    let xebec = build::xebec(Profile::Release)?;
    let kubectl = programs::kubectl()?;
    disk::install(&root, &dist::package(&xebec, &dir)?.deb, &kubectl)?;
    let images = dir.join("images");
    write_images(&images)?;

    let host = Host { flags, dir, root, images, cluster: IsolatedCluster::new(xebec.clone()), xebec, kubectl };
    let scenarios = if flags.skip_join { &[Scenario::Init] } else { &flags.only[..] };
    scenarios.iter().try_for_each(|scenario| host.run(*scenario))
}

impl Host<'_> {
    fn run(&self, scenario: Scenario) -> Result<()> {
        let Self { cluster, images, .. } = self;
        let with = |containerd| Machine { containerd, ..Machine::SMALL };

        match scenario {
            Scenario::Agent => {
                let check = |guest: &Guest| checks::run(cluster, &self.kubectl, guest);
                cluster.up().and_then(|()| self.boot(Machine::SMALL, images, check)).and(cluster.down())
            }
            Scenario::Join => self.beside_master(with(Containerd::UpstreamDefaults), images, join::run),
            Scenario::Init => self.alone(Machine::SMALL, installation::run),
            Scenario::Unattended => self.alone(with(Containerd::Untouched), unattended::run),
            Scenario::Up => self.alone(quick_start::MACHINE, quick_start::run),
            Scenario::Resources => self.beside_master(resources::MACHINE, images, resources::run),
            Scenario::Conformance => {
                let suite = suite::ensure(suite::NEWEST)?;
                let time = Duration::from_mins(self.flags.specs_time);
                self.beside_master(specs::MACHINE, &images::ensure(&suite, suite::NEWEST)?, |master, guest| {
                    specs::run(master, guest, &suite, self.flags.accel == "tcg", time, &self.dir.join("specs"))
                })
            }
        }
    }

    fn alone(&self, machine: Machine, check: impl FnOnce(&Guest) -> Result<()>) -> Result<()> {
        IsolatedCluster::with_bridge_only(machine.gateway, || self.boot(machine, &self.images, check))
    }

    fn beside_master(
        &self,
        machine: Machine,
        images: &Path,
        check: impl FnOnce(&Master, &Guest) -> Result<()>,
    ) -> Result<()> {
        IsolatedCluster::with_bridge_only(machine.gateway, || {
            let master = Master::init(&self.xebec, &self.kubectl, &self.dir.join("master"))?;
            self.boot(machine, images, |guest| check(&master, guest))
        })
    }

    /// Runs `check` on a fresh disk, beside a registry with `images`.
    fn boot(&self, machine: Machine, images: &Path, check: impl FnOnce(&Guest) -> Result<()>) -> Result<()> {
        let Self { dir, root, .. } = self;
        let _registry = self.cluster.start_private_registry(images, dir, machine.gateway, REGISTRY_AUTH)?;

        let image = disk::write_image(dir, root, machine)?;
        let guest = Guest::boot(dir, root, &image, machine, &self.flags.accel);
        fs::remove_file(image)?;

        let guest = guest?;
        check(&guest).inspect_err(|_| guest.save_journal(&dir.join("journal.log")))
    }
}

/// Writes `pause`, `busybox:1`, and a busybox that needs a password as `private:1`.
pub fn write_images(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    let store = Store::create(dir)?;
    let pause = store.layer(images::pause)?;
    // The further tags are the defaults of containerd's releases.
    for tag in ["1", "3.6", "3.8", "3.10", "3.10.1"] {
        store.image(&format!("pause:{tag}"), &[&pause], json!({"Entrypoint": ["/pause"]}))?;
    }

    let base = store.layer(images::base)?;
    store.image("busybox:1", &[&base], json!({"Cmd": ["sh"]}))?;
    // A group that `supplementalGroupsPolicy: Strict` must leave out.
    let groups = store.layer(|tree| tree.file("/etc/group", "root:x:0:\nimplicit:x:5000:root\n"))?;
    store.image("private:1", &[&base, &groups], json!({"Cmd": ["sleep", "86400"]}))
}
