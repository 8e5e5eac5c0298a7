//! The firewalls of hosts. ufw and firewalld are Debian's, unpacked on the host and not on the machine.

use std::{fs, path::PathBuf, process::Command};

use anyhow::Result;

use crate::{build, conformance::programs::succeed, lifecycle::hosts::Host};

const IPTABLES: &str = "iptables -A INPUT -i lo -j ACCEPT
iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
iptables -P INPUT DROP
iptables -P FORWARD DROP";
const NFTABLES: &str = "nft -f - <<END
table inet filter {
    chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; }
    chain forward { type filter hook forward priority 0; policy drop; }
}
END";
/// The first lines are what its package does when it is installed. Its log would go to the machine's kernel.
const UFW: &str = "cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/*.rules /etc/ufw
sed -i s/^LOGLEVEL=.*/LOGLEVEL=off/ /etc/ufw/ufw.conf
ufw --force enable";
/// As systemd would start it, with the host's own bus. It must not unload the machine's modules.
const FIREWALLD: &str = "id messagebus || useradd --system messagebus
cp /usr/share/polkit-1/actions/*.server.policy.choice /usr/share/polkit-1/actions/org.fedoraproject.FirewallD1.policy
mkdir -p /run/dbus; dbus-uuidgen --ensure=/etc/machine-id; dbus-daemon --system >/dev/null
sed -i s/^CleanupModulesOnExit=.*/CleanupModulesOnExit=no/ /etc/firewalld/firewalld.conf
setsid firewalld --nofork --nopid >/var/log/firewalld.out 2>&1 &
timeout 60 sh -c 'until firewall-cmd --state; do sleep 0.5; done'";
/// Unpacks the package `$0` into `root`, with the dependencies that the machine lacks.
const UNPACK: &str = r#"rm -rf partial.root; mkdir -p partial partial.root/lib
apt-get update -q
apt-get install -qy --download-only --reinstall --no-install-recommends -o Dir::Cache::archives="$PWD" "$0"
for package in ./*.deb; do dpkg --extract "$package" partial.root; done
rm ./*.deb; mv partial.root root"#;

#[derive(Clone, Copy)]
pub enum Firewall {
    Iptables,
    Nftables,
    Ufw,
    Firewalld,
}

impl Firewall {
    /// Afterwards the host takes no connection, and forwards nothing.
    pub fn close(self, host: &Host) -> Result<()> {
        build::install_programs(&[("iptables", "iptables")])?;
        let script = match self {
            Self::Iptables => IPTABLES.to_owned(),
            Self::Nftables => NFTABLES.to_owned(),
            Self::Ufw => installation("ufw")? + UFW,
            Self::Firewalld => installation("firewalld")? + FIREWALLD,
        };
        host.script(&script).map(drop)
    }

    /// As on the requirements page.
    pub fn command_for_api_port(self) -> &'static str {
        match self {
            Self::Iptables => "iptables -I INPUT -p tcp --dport 6443 -j ACCEPT",
            Self::Nftables => "nft insert rule inet filter input tcp dport 6443 accept",
            Self::Ufw => "ufw allow 6443/tcp",
            Self::Firewalld => "firewall-cmd --permanent --add-port=6443/tcp; firewall-cmd --reload",
        }
    }

    /// The lines of an installer's output that are commands for this firewall.
    pub fn commands_in(self, printed: &str) -> String {
        let program = match self {
            Self::Iptables => "iptables ",
            Self::Nftables => "nft ",
            Self::Ufw => "ufw ",
            Self::Firewalld => "firewall-cmd ",
        };
        printed.lines().map(str::trim).filter(|line| line.starts_with(program)).collect::<Vec<_>>().join("\n")
    }
}

/// Commands that copy a package to a host's own `/etc` and `/usr`.
fn installation(package: &str) -> Result<String> {
    let dir: PathBuf = std::path::absolute(build::cache_dir().join("firewalls").join(package))?;
    let root = dir.join("root");
    if !root.exists() {
        fs::create_dir_all(&dir)?;
        succeed(Command::new("sh").args(["-ec", UNPACK, package]).current_dir(&dir))?;
    }
    Ok(format!("cp -r {root:?}/etc/. /etc; cp -r {root:?}/usr/. {root:?}/lib /usr\n"))
}
