//! The machine's disk: a minimal Debian, configured as its documentation recommends for a Kubernetes node.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use super::{
    REGISTRY,
    guest::SHELL_PORT,
    machine::{Containerd, Machine},
};

const PACKAGES: &str = "linux-image-cloud-amd64,systemd-sysv,systemd-resolved,udev,dbus,procps,\
    containerd,runc,containernetworking-plugins,nftables,iproute2,conntrack,iptables,busybox-static";
const PACKAGED_CONFIG: &str =
    r#"dpkg --fsys-tarfile "$0"/var/cache/apt/archives/containerd_*.deb | tar -xO ./etc/containerd/config.toml"#;
const DISK_SIZE: &str = "10G";

/// Returns the root file system of `suite`, which is installed once.
pub fn ensure_root(dir: &Path, suite: &str) -> Result<PathBuf> {
    let root = dir.join("root");
    let staged = dir.join("root.new");
    let packages = dir.join("packages");
    if root.exists() && fs::read_to_string(&packages).is_ok_and(|installed| installed == PACKAGES) {
        return Ok(root);
    }
    for outdated in [&root, &staged].into_iter().filter(|path| path.exists()) {
        fs::remove_dir_all(outdated)?;
    }
    fs::create_dir_all(dir)?;

    eprintln!("installing Debian {suite}; this is done once, and takes some minutes");
    let log = dir.join("debootstrap.log");
    // In a mount namespace, so that an interruption leaves no /proc mounted. Every Debian release uses sid's script, and an older
    // debootstrap does not know newer names.
    let mut debootstrap = Command::new("unshare");
    debootstrap.args(["--mount", "debootstrap", "--variant=minbase", &format!("--include={PACKAGES}"), suite]);
    debootstrap.arg(&staged).args(["", "sid"]).stdout(fs::File::create(&log)?);
    ensure!(debootstrap.status()?.success(), "debootstrap failed; see {}", log.display());

    fs::rename(&staged, &root)?;
    fs::write(packages, PACKAGES)?;
    Ok(root)
}

/// Installs Xebec's package and kubectl in `root`.
pub fn install(root: &Path, package: &Path, kubectl: &Path) -> Result<()> {
    shell::run("dpkg", &[&format!("--root={}", root.display()), "--install", &package.to_string_lossy()])?;
    Ok(fs::copy(kubectl, root.join("usr/local/bin/kubectl")).map(drop)?)
}

/// Writes the configuration into `root`, and returns a disk image of it.
pub fn write_image(dir: &Path, root: &Path, machine: Machine) -> Result<PathBuf> {
    for (path, content) in configuration(machine, containerd(root, machine.containerd)?) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().context("a file has no directory")?)?;
        fs::write(&path, content).with_context(|| format!("failed to write {}", path.display()))?;
    }

    let root = root.to_string_lossy();
    let image = dir.join("disk.img");
    shell::run("ln", &["-sf", "/run/systemd/resolve/stub-resolv.conf", &format!("{root}/etc/resolv.conf")])?;
    shell::run("chroot", &[&root, "systemctl", "enable", "systemd-networkd", "systemd-resolved", "shell.socket"])?;
    shell::run("mke2fs", &["-q", "-F", "-t", "ext4", "-d", &root, &image.to_string_lossy(), DISK_SIZE])?;
    Ok(image)
}

fn configuration(Machine { address, gateway, .. }: Machine, containerd: String) -> [(String, String); 8] {
    let file = |path: &str, content: String| (path.to_owned(), content);
    [
        file("etc/hostname", "vm\n".into()),
        file("etc/hosts", "127.0.0.1 localhost\n".into()),
        file("etc/fstab", "/dev/vda / ext4 defaults 0 0\n".into()),
        file(
            "etc/systemd/network/host.network",
            format!("[Match]\nName=en* eth*\n[Network]\nAddress={address}/24\nGateway={gateway}\nDNS={gateway}\n"),
        ),
        // A root shell for the checks. The machine's network is the cluster's namespace, which nothing else can reach.
        file(
            "etc/systemd/system/shell.socket",
            format!("[Socket]\nListenStream={SHELL_PORT}\nAccept=yes\n[Install]\nWantedBy=multi-user.target\n"),
        ),
        // What a command leaves running outlives the connection, as with SSH.
        file(
            "etc/systemd/system/shell@.service",
            "[Service]\nExecStart=-/bin/sh\nStandardInput=socket\nKillMode=process\n".into(),
        ),
        file("etc/containerd/config.toml", containerd),
        file(&format!("etc/containerd/certs.d/{REGISTRY}/hosts.toml"), format!("[host.\"http://{REGISTRY}\"]\n")),
    ]
}

fn containerd(root: &Path, runtime: Containerd) -> Result<String> {
    let (is_systemd, bin_dir) = match runtime {
        Containerd::Recommended => (true, "/usr/lib/cni"),
        Containerd::UpstreamDefaults => (false, "/opt/cni/bin"),
        // Another scenario may have replaced the installed file.
        Containerd::Untouched => return shell::run("sh", &["-ec", PACKAGED_CONFIG, &root.to_string_lossy()]),
    };
    Ok(format!(
        r#"version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{REGISTRY}/pause:3.10.1"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
      SystemdCgroup = {is_systemd}
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{bin_dir}"
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "/etc/containerd/certs.d"
"#
    ))
}
