//! Machines for the installer: each has its own network, mount, PID and UTS namespaces, and its own /etc, /usr, /run and /var/lib.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use crate::{conformance::cluster::Background, wait};

/// The namespace of the hosts' bridge and of the client. It has no route out.
pub const CLIENT_NAMESPACE: &str = "lifecycle";
const SUBNET: &str = "10.78.0";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const BOOT_MAX: Duration = Duration::from_secs(120);
/// The PID 1 of a host: `$1` is its name, `$2` its directory and `$3` installs Xebec. `wait` also reaps orphans.
const INIT: &str = r#"set -e; hostname "$1"; cd "$2"; mkdir -p lib/dpkg log backups
overlay() { mkdir -p "upper$1" "work$1"; mount -t overlay overlay -o "lowerdir=$1,upperdir=$PWD/upper$1,workdir=$PWD/work$1" "$2"; }
overlay /etc /etc; overlay /usr /usr; overlay /opt /opt; overlay /var/lib/dpkg lib/dpkg; mount -t tmpfs tmpfs /run
for dir in lib log backups; do mount --rbind $dir /var/$dir; done; sh -ec "$3" >log/install.log
mount --make-rshared /; touch booted; while :; do sleep 3600 & wait; done"#;

/// The bridge; removed when this is dropped.
pub struct Network(());

/// A running host. Dropping it is a power failure that also destroys its disk.
pub struct Host {
    pub name: String,
    pub address: String,
    pub dir: PathBuf,
    pub namespace: String,
    init: Option<Background>,
}

fn ip(namespace: &str, commands: &str) -> Result<()> {
    shell::run_with_input("ip", &["-n", namespace, "-batch", "-"], commands).map(drop)
}

fn delete_namespace(namespace: &str) {
    if let Err(error) = shell::run("ip", &["netns", "del", namespace]) {
        eprintln!("{error:#}");
    }
}

impl Network {
    pub fn create() -> Result<Self> {
        shell::run("ip", &["netns", "add", CLIENT_NAMESPACE]).context("is another run in progress?")?;
        let network = Self(());
        ip(CLIENT_NAMESPACE, &format!("link add br0 type bridge\naddr add {SUBNET}.1/24 dev br0\nlink set br0 up\n"))?;
        Ok(network)
    }

    /// Boots a host with an empty disk at the subnet's address `number`.
    pub fn boot(&self, name: &str, number: u8, dir: &Path, install: &str) -> Result<Host> {
        let namespace = format!("{CLIENT_NAMESPACE}-{name}");
        let address = format!("{SUBNET}.{number}");
        let dir = dir.join(name);
        fs::create_dir_all(&dir)?;

        shell::run("ip", &["netns", "add", &namespace])?;
        let mut host = Host { name: name.to_owned(), address, dir, namespace, init: None };
        let Host { address, dir, namespace, .. } = &host;

        ip(
            CLIENT_NAMESPACE,
            &format!("link add {name} type veth peer name eth0 netns {namespace}\nlink set {name} master br0 up\n"),
        )?;
        ip(
            namespace,
            &format!(
                "link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\nroute add default via {SUBNET}.1\n"
            ),
        )?;

        let mut init = Command::new("nsenter");
        init.arg(format!("--net=/run/netns/{namespace}")).args([
            "unshare",
            "--mount",
            "--uts",
            "--pid",
            "--mount-proc",
            "--kill-child",
        ]);
        host.init = Some(Background(
            init.args(["bash", "-c", INIT, "init", name]).arg(dir).arg(install).stdin(Stdio::null()).spawn()?,
        ));

        wait::until(&format!("{name} has booted"), BOOT_MAX, || Ok(fs::metadata(host.dir.join("booted"))?))?;
        Ok(host)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        delete_namespace(CLIENT_NAMESPACE);
    }
}

impl Host {
    /// The command that opens a shell on the host.
    pub fn entrance(&self) -> Option<String> {
        let unshare = self.init.as_ref()?.0.id();
        Some(format!("nsenter --target {unshare} --mount --uts --net --pid=/proc/{unshare}/ns/pid_for_children"))
    }

    /// Runs a shell command as root, and returns its output.
    pub fn run(&self, command: &str) -> Result<String> {
        let unshare = self.init.as_ref().context("the host is off")?.0.id();
        let mut nsenter = Command::new("nsenter");
        // Without the caller's proxies, kubeconfig and home directory.
        nsenter.env_clear().env("PATH", PATH).env("HOME", "/var/lib");
        nsenter.args(["--target", &unshare.to_string(), "--mount", "--uts", "--net"]);
        let output =
            nsenter.arg(format!("--pid=/proc/{unshare}/ns/pid_for_children")).args(["sh", "-c", command]).output()?;

        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(
            output.status.success(),
            "a command failed on {}: {stdout}\n{}",
            self.name,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(stdout)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.init = None;
        if let Err(error) = ip(CLIENT_NAMESPACE, &format!("link del {}\n", self.name)) {
            eprintln!("{error:#}");
        }
        delete_namespace(&self.namespace);
    }
}
