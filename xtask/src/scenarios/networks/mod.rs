//! `cargo xtask networks`: the guestbook and NetworkPolicies on the networks that people have.
//!
//! Each network gets a new cluster with default settings: a master that is also a node, and a second node. Behind a firewall, the
//! operator opens the API's port and runs the commands that `init` and `join` print, and nothing else.

mod checks;
mod firewall;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use xebec_machine::shell;

use super::{
    images,
    testbed::{self, Testbed},
};
use crate::lifecycle::hosts::{CLIENT_NAMESPACE, Host};
use firewall::Firewall;

/// As on a cloud's tunnels. VXLAN takes 50 bytes more.
const SMALL_MTU: u32 = 1_400;
/// The switch passes only packets between the machines' own addresses, as EC2, Azure and OpenStack do by default.
const SOURCE_CHECK: &str = "add table bridge cloud
add chain bridge cloud check { type filter hook forward priority 0; }
add rule bridge cloud check ip saddr != 10.78.0.0/24 drop
add rule bridge cloud check ip daddr != 10.78.0.0/24 drop";
/// The last line of an installer's output if it has failed.
const FAILED: &str = "the command failed";

#[derive(Args)]
pub struct Flags {
    /// The networks to try [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<Network>,
    #[command(flatten)]
    testbed: testbed::Flags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Network {
    /// The switch drops packets with a pod's address
    SourceCheck,
    /// Every link has an MTU of 1400
    SmallMtu,
    /// No machine has a default route
    NoDefaultRoute,
    /// iptables drops all input and forwarding
    Iptables,
    /// An nftables table drops all input and forwarding
    Nftables,
    /// ufw is enabled, with its defaults
    Ufw,
    /// firewalld runs, with its defaults
    Firewalld,
}

pub fn run(flags: &Flags) -> Result<()> {
    let networks = if flags.only.is_empty() { Network::value_variants() } else { &flags.only };
    for network in networks {
        println!("{network:?}");
        Testbed::run("networks", &flags.testbed, &images::busybox()?, |testbed| network.try_on(testbed))?;
    }
    Ok(())
}

impl Network {
    fn firewall(self) -> Option<Firewall> {
        match self {
            Self::SourceCheck | Self::SmallMtu | Self::NoDefaultRoute => None,
            Self::Iptables => Some(Firewall::Iptables),
            Self::Nftables => Some(Firewall::Nftables),
            Self::Ufw => Some(Firewall::Ufw),
            Self::Firewalld => Some(Firewall::Firewalld),
        }
    }

    fn try_on(self, testbed: &mut Testbed) -> Result<()> {
        let client = testbed.boot("client", 2)?;
        let master = testbed.boot_with_containerd("m1", 11)?;
        let node = testbed.boot_with_containerd("n1", 21)?;
        self.connect(&[&client, &master, &node])?;

        if let Some(firewall) = self.firewall() {
            for host in [&master, &node] {
                firewall.close(host)?;
                checks::is_closed(&client, host)?;
            }
            master.script(firewall.command_for_api_port())?;
        }

        let mut init = "xebec init --with-node".to_owned();
        if self == Self::NoDefaultRoute {
            master.script(&format!("{init} 2>&1 | grep 'pass --address'"))?;
            init += &format!(" --address {}", master.address);
        }

        let printed = self.install(testbed, &master, &init)?;
        let join = printed.lines().rfind(|line| line.starts_with("xebec join")).context("init printed no join")?;
        self.install(testbed, &node, join)?;

        checks::guestbook(&client, &master, &node)?;
        testbed.report("the guestbook serves its entry from every replica, at both nodes' ports");
        checks::large_packets(&master, &node)?;
        testbed.report("large packets pass between pods, and from hosts to Services");
        checks::network_policies(&master)?;
        testbed.report("NetworkPolicies block and admit across the nodes");

        if self == Self::SourceCheck {
            checks::routes_are_dropped(&master)?;
            testbed.report("plain routes are dropped, and running pods connect again after a return to VXLAN");
        }
        master.eventually("xebec status").map(drop)
    }

    fn connect(self, hosts: &[&Host]) -> Result<()> {
        let on_switch = |command: &[&str], input: &str| {
            shell::run_with_input("ip", &[&["netns", "exec", CLIENT_NAMESPACE], command].concat(), input)
        };

        if self == Self::SourceCheck {
            on_switch(&["nft", "--file=-"], SOURCE_CHECK)?;
        }
        for host in hosts {
            if self == Self::SmallMtu {
                on_switch(&["ip", "link", "set", &host.name, "mtu", &SMALL_MTU.to_string()], "")?;
                host.script(&format!("ip link set eth0 mtu {SMALL_MTU}"))?;
            }
            if self == Self::NoDefaultRoute {
                host.script("ip route delete default")?;
            }
        }
        Ok(())
    }

    /// Runs `xebec init` or `xebec join`, and the firewall's commands that it prints. Returns its output.
    fn install(self, testbed: &Testbed, host: &Host, command: &str) -> Result<String> {
        host.configure_node()?;
        let Some(firewall) = self.firewall() else { return host.script(command) };

        let printed = host.script(&format!("{command} || echo {FAILED}"))?;
        let commands = firewall.commands_in(&printed);
        ensure!(!commands.is_empty(), "{} printed no command for the firewall: {printed}", host.name);
        host.script(&commands)?;
        testbed.report(&format!("{} has run what was printed:\n{commands}", host.name));

        if printed.ends_with(FAILED) { host.script(command) } else { Ok(printed) }
    }
}
