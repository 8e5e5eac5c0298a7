//! The running machine: QEMU on the cluster's bridge, its name server, and a shell in it.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};

use super::machine::Machine;
use crate::{
    conformance::cluster::{Background, IsolatedCluster},
    wait,
};

pub const SHELL_PORT: &str = "2222";
/// Emulation on a busy machine is slow.
const BOOT_MAX: Duration = Duration::from_secs(600);
/// Without the hardening that is slow to emulate.
const KERNEL_ARGUMENTS: &str =
    "root=/dev/vda rw console=ttyS0 mitigations=off init_on_alloc=0 norandmaps audit=0 lsm=capability,apparmor";
/// Seconds for which a script may be silent. A machine that has crashed never closes the connection.
const SILENCE_MAX: &str = "900";
const TAP: &str = "xebec-vm";
/// The last line of a script's output if it succeeded.
const SUCCESS: &str = "script succeeded";

/// The machine; it is powered off when this is dropped.
pub struct Guest {
    address: &'static str,
    console: PathBuf,
    _processes: [Background; 2],
}

impl Guest {
    /// Boots the disk `image` with the kernel in `root`, and returns when its shell responds. Logs go to `dir`.
    pub fn boot(dir: &Path, root: &Path, image: &Path, machine: Machine, accel: &str) -> Result<Self> {
        let Machine { address, gateway, .. } = machine;

        // An earlier boot's device is used again.
        if IsolatedCluster::output(Path::new("ip"), &["link", "show", TAP], "").is_err() {
            let links = format!("tuntap add {TAP} mode tap\nlink set {TAP} master xebec-br0 up\n");
            IsolatedCluster::output(Path::new("ip"), &["-batch", "-"], &links)?;
        }

        let mut dns = IsolatedCluster::command(Path::new("dnsmasq"));
        dns.args(["--no-daemon", "--no-resolv", "--no-hosts", "--conf-file=/dev/null", "--bind-interfaces"]);
        dns.args([format!("--listen-address={gateway}"), format!("--address=/example.test/{gateway}")]);
        dns.arg("--local=/example.test/");
        let dns = Background(dns.stderr(File::create(dir.join("dnsmasq.log"))?).spawn()?);

        let console = dir.join("console.log");
        let mut qemu = IsolatedCluster::command(Path::new("qemu-system-x86_64"));
        // Wide vector instructions and five-level paging are slow to emulate.
        let cpu = if accel == "tcg" { "Westmere" } else { "max" };
        qemu.args(["-accel", accel, "-cpu", cpu, "-nodefaults", "-display", "none"]).args(machine.hardware());
        qemu.arg("-kernel").arg(boot_file(root, "vmlinuz-")?).arg("-initrd").arg(boot_file(root, "initrd.img-")?);
        qemu.args(["-append", KERNEL_ARGUMENTS, "-device", "virtio-rng-pci"]);
        qemu.args(["-drive", &format!("file={},format=raw,if=virtio,cache=unsafe", image.display())]);
        qemu.args(["-nic", &format!("tap,ifname={TAP},script=no,downscript=no,model=virtio-net-pci")]);
        qemu.args(["-serial", &format!("file:{}", console.display())]);
        let qemu = Background(qemu.spawn().context("failed to start QEMU")?);

        let booted = format!("the machine has booted (see {})", console.display());
        let guest = Self { address, console, _processes: [qemu, dns] };
        wait::until(&booted, BOOT_MAX, || {
            guest.run("systemctl is-active containerd; systemctl is-active systemd-resolved")
        })?;
        Ok(guest)
    }

    /// Runs a shell script as root, and returns its output and errors.
    pub fn run(&self, script: &str) -> Result<String> {
        let input = format!("set -e\n{script}\necho {SUCCESS}\n");
        let arguments = ["-N", "-w", SILENCE_MAX, self.address, SHELL_PORT];
        let output = IsolatedCluster::output(Path::new("nc.openbsd"), &arguments, &input)?;
        match output.trim_end().strip_suffix(SUCCESS) {
            Some(output) => Ok(output.trim().to_owned()),
            None if self.has_panicked() => bail!("the machine's kernel has panicked; see {}", self.console.display()),
            None => bail!("a script failed in the machine: {output}"),
        }
    }

    fn has_panicked(&self) -> bool {
        fs::read(&self.console).is_ok_and(|console| String::from_utf8_lossy(&console).contains("Kernel panic"))
    }

    /// Copies the machine's journal to `path`, for a failed run.
    pub fn save_journal(&self, path: &Path) {
        match self.run("journalctl --no-pager").and_then(|journal| Ok(fs::write(path, journal)?)) {
            Ok(()) => eprintln!("the machine's journal is in {}", path.display()),
            Err(error) => eprintln!("failed to save the machine's journal: {error:#}"),
        }
    }
}

fn boot_file(root: &Path, prefix: &str) -> Result<PathBuf> {
    let mut files = fs::read_dir(root.join("boot"))?.flatten();
    let found = files.find(|file| file.file_name().to_string_lossy().starts_with(prefix));
    Ok(found.with_context(|| format!("the machine has no /boot/{prefix}*"))?.path())
}
