//! The rows of the matrix: faults that leave one host half alive.
//!
//! Those of the network strike all IP traffic of the host, also that of its clients. ARP goes on, so the host keeps answering
//! for a virtual IP.

use std::{net::Ipv4Addr, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use nix::sys::signal::Signal;
use xebec_chaos_disk::{Conditions, Disk};
use xebec_machine::{
    preflight,
    process::{Slot, children, send},
    shell,
};

use crate::{
    cpu_quota::{self, CpuGroup},
    delay::{self, Delay, Latency},
    packet_filter,
};

const PACKET_BYTES_MAX: usize = 1_400;
const PEER_PORT: u16 = 2380;
const API_PORT: u16 = 6443;
const ROUND_TRIP: Duration = Duration::from_millis(300);
const NARROW_LINK: &str = "root tbf rate 256kbit burst 4kb latency 200ms";
const FLAP: Duration = Duration::from_secs(2);
/// The last one repeats.
const STALLS_MILLIS: [u64; 14] = [100, 150, 200, 200, 250, 250, 300, 300, 400, 500, 700, 1_000, 2_000, 3_000];
const BETWEEN_STALLS: Duration = Duration::from_millis(100);
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// Longer than any cell.
const HUNG_SYNC: Duration = Duration::from_secs(24 * 3_600);
const MILLICORES: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// Packets above 1,400 bytes vanish
    Mtu,
    /// The peer port drops packets
    Port,
    /// The host receives nothing
    Inbound,
    /// The host sends nothing
    Outbound,
    /// 5 % of the packets are lost, in each direction
    #[value(name = "loss-5")]
    Loss5,
    /// 30 % of the packets are lost, in each direction
    #[value(name = "loss-30")]
    Loss30,
    /// Round trips take 300 ms
    Delay,
    /// The link carries 256 kbit/s
    Narrow,
    /// The link is down for 2 s in every 4 s
    Flapping,
    /// The host stalls for 100 ms at first and for 3 s in the end, and runs for 100 ms in between
    Stalls,
    /// Syncs take 500 ms
    SlowSyncs,
    /// Syncs never return
    HungSyncs,
    /// Syncs fail with EIO
    FailingSyncs,
    /// The host has 2 % of a core
    Cpu,
    /// With --installed: the API port drops packets
    ApiPort,
    /// With --installed: the supervisor is stopped
    HungSupervisor,
    /// With --installed: the store is stopped
    HungStore,
    /// With --installed: the API server is stopped
    HungApiserver,
    /// With --installed: the control loops are stopped
    HungControlLoops,
}

/// The host that a fault strikes.
pub(crate) struct Victim<'host> {
    pub(crate) namespace: &'host str,
    /// The bridge's end of its link.
    pub(crate) link: &'host str,
    /// Its peers and its clients.
    pub(crate) others: Vec<Ipv4Addr>,
    pub(crate) disk: &'host Disk,
    /// A store member, or a master's supervisor.
    pub(crate) process: &'host Slot,
}

impl Fault {
    pub(super) fn needs_master(self) -> bool {
        matches!(
            self,
            Self::ApiPort | Self::HungSupervisor | Self::HungStore | Self::HungApiserver | Self::HungControlLoops
        )
    }

    /// Injects the fault, and heals it once `is_over`.
    pub(crate) fn hold(self, victim: &Victim<'_>, is_over: &dyn Fn() -> bool) -> Result<()> {
        let injected = Injected { victim, is_over };
        let sync_delay = |sync_delay| Conditions { sync_delay, ..Conditions::default() };

        match self {
            Self::Mtu => injected.drop_packets(BOTH_WAYS, &format!("ip length > {PACKET_BYTES_MAX}")),
            Self::Port => injected.drop_packets(&[Direction::Inbound], &format!("tcp dport {PEER_PORT}")),
            Self::Inbound => injected.drop_packets(&[Direction::Inbound], ""),
            Self::Outbound => injected.drop_packets(&[Direction::Outbound], ""),
            Self::Loss5 => injected.drop_packets(BOTH_WAYS, "numgen random mod 100 < 5"),
            Self::Loss30 => injected.drop_packets(BOTH_WAYS, "numgen random mod 100 < 30"),
            Self::Delay => injected.delay(),
            Self::Narrow => injected.narrow_link(),
            Self::Flapping => injected.flap(),
            Self::Stalls => injected.stall(),
            Self::SlowSyncs => injected.break_disk(|disk| disk.set_constant_sync_delay(SLOW_SYNC)),
            Self::HungSyncs => injected.break_disk(|disk| disk.set(sync_delay(HUNG_SYNC))),
            Self::FailingSyncs => {
                injected.break_disk(|disk| disk.set(Conditions { sync_fails: true, ..Conditions::default() }))
            }
            Self::Cpu => injected.throttle(),
            Self::ApiPort => injected.drop_packets(&[Direction::Inbound], &format!("tcp dport {API_PORT}")),
            Self::HungSupervisor => injected.hang(victim.process.pid()),
            Self::HungStore => injected.hang(victim.process.child("store")),
            Self::HungApiserver => injected.hang(victim.process.child("apiserver")),
            Self::HungControlLoops => injected.hang(victim.process.child("control-loops")),
        }
    }
}

/// Fails unless this machine can inject these faults.
pub(crate) fn check_possible(faults: &[Fault]) -> Result<()> {
    ensure!(preflight::is_root(), "--matrix needs root, for network namespaces and simulated disks");
    if faults.contains(&Fault::Delay) {
        ensure!(delay::is_possible(), "the fault delay needs iptables, and a kernel with nfnetlink_queue");
    }
    if faults.contains(&Fault::Cpu) {
        ensure!(cpu_quota::is_possible(), "the fault cpu needs cgroups that limit CPU time");
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Direction {
    Inbound,
    Outbound,
}

const BOTH_WAYS: &[Direction] = &[Direction::Inbound, Direction::Outbound];

/// Each method injects a fault, waits until it is over, and heals it.
struct Injected<'fault> {
    victim: &'fault Victim<'fault>,
    is_over: &'fault dyn Fn() -> bool,
}

impl Injected<'_> {
    fn wait(&self) {
        while !(self.is_over)() {
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Packets are dropped at the end of the link where they arrive. In its own `output` hook, the sender would notice the drop.
    fn set_rule(&self, directions: &[Direction], packets: Option<&str>) -> Result<()> {
        directions.iter().try_for_each(|direction| match direction {
            Direction::Inbound => packet_filter::drop_arriving(Some(self.victim.namespace), "eth0", packets),
            Direction::Outbound => packet_filter::drop_arriving(None, self.victim.link, packets),
        })
    }

    fn drop_packets(&self, directions: &[Direction], packets: &str) -> Result<()> {
        self.set_rule(directions, Some(packets))?;
        self.wait();
        self.set_rule(directions, None)
    }

    fn flap(&self) -> Result<()> {
        while !(self.is_over)() {
            self.set_rule(BOTH_WAYS, Some(""))?;
            thread::sleep(FLAP);
            self.set_rule(BOTH_WAYS, None)?;
            thread::sleep(FLAP);
        }
        Ok(())
    }

    fn delay(&self) -> Result<()> {
        let _delay = Delay::start(self.victim.namespace, self.victim.others.clone(), Latency::Constant(ROUND_TRIP))?;
        self.wait();
        Ok(())
    }

    fn narrow_link(&self) -> Result<()> {
        let Victim { namespace, link, .. } = self.victim;
        let at_both_ends = |action: &str, queue: &str| {
            let commands = [
                format!("-n {namespace} qdisc {action} dev eth0 {queue}"),
                format!("qdisc {action} dev {link} {queue}"),
            ];
            commands.iter().try_for_each(|command| shell::run("tc", &command.split(' ').collect::<Vec<_>>()).map(drop))
        };

        at_both_ends("add", NARROW_LINK)?;
        self.wait();
        at_both_ends("delete", "root")
    }

    fn break_disk(&self, set_conditions: impl FnOnce(&Disk)) -> Result<()> {
        set_conditions(self.victim.disk);
        self.wait();
        self.victim.disk.set(Conditions::default());
        Ok(())
    }

    /// The supervisor comes first, so that a child that it starts meanwhile inherits its cgroup.
    fn processes(&self) -> Vec<i32> {
        let main = self.victim.process.pid();
        main.into_iter().chain(main.into_iter().flat_map(children)).collect()
    }

    fn stall(&self) -> Result<()> {
        let longest = STALLS_MILLIS[STALLS_MILLIS.len() - 1];
        for millis in STALLS_MILLIS.into_iter().chain(std::iter::repeat(longest)).take_while(|_| !(self.is_over)()) {
            let processes = self.processes();
            processes.iter().try_for_each(|pid| send(*pid, Signal::SIGSTOP))?;
            thread::sleep(Duration::from_millis(millis));

            processes.iter().try_for_each(|pid| send(*pid, Signal::SIGCONT))?;
            thread::sleep(BETWEEN_STALLS);
        }
        Ok(())
    }

    fn throttle(&self) -> Result<()> {
        let group = CpuGroup::create(self.victim.namespace)?;
        self.processes().into_iter().try_for_each(|pid| group.add(pid))?;
        group.set_quota(Some(MILLICORES))?;
        self.wait();
        Ok(())
    }

    fn hang(&self, process: Option<i32>) -> Result<()> {
        let pid = process.context("the process that is to hang does not run")?;
        send(pid, Signal::SIGSTOP)?;
        self.wait();
        send(pid, Signal::SIGCONT)
    }
}
