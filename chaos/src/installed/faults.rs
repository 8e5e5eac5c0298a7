//! What goes wrong before or during a command.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use xebec_chaos_clock::Time;
use xebec_chaos_disk::{Conditions, Loss};

use super::{cluster::Cluster, host::Host};

const DAY_SECONDS: i64 = 86_400;
/// Longer than a fault lasts.
const HANG: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// The command runs undisturbed, and must succeed
    None,
    /// The command is killed
    Interrupt,
    /// The command is killed, and run again after the cluster was repaired and its leader has moved
    ResumeLate,
    /// All processes of one host are killed
    Kill,
    /// One host is cut off
    Partition,
    /// One host loses power, and what it had not synced
    PowerLoss,
    /// All hosts lose power
    PowerLossAll,
    /// One host's disk is full
    DiskFull,
    /// Writes to one host's disk hang
    DiskHang,
    /// Writes to the shared backup directory hang
    BackupsHang,
    /// One host's clock is 400 days ahead
    ClockAhead,
    /// One host's clock is two years behind
    ClockBehind,
}

impl Fault {
    pub fn only_kills_the_command(self) -> bool {
        matches!(self, Self::Interrupt | Self::ResumeLate)
    }

    pub fn inject(self, cluster: &Cluster, victim: &Host) -> Result<()> {
        let hung = Conditions { sync_delay: HANG, write_delay: HANG, ..Conditions::default() };
        let set_clock = |days| victim.clock.set(Time { ahead_seconds: days * DAY_SECONDS, drift_ppm: 0 });

        match self {
            Self::None | Self::Interrupt | Self::ResumeLate => {}
            Self::Kill => victim.kill()?,
            Self::Partition => victim.set_connected(false)?,
            Self::PowerLoss => cut_power(std::slice::from_ref(victim))?,
            Self::PowerLossAll => cut_power(&cluster.hosts)?,
            Self::DiskFull => victim.disk.set(Conditions { full: true, ..Conditions::default() }),
            Self::DiskHang => victim.disk.set(hung),
            Self::BackupsHang => cluster.backups.set(hung),
            Self::ClockAhead => set_clock(400)?,
            Self::ClockBehind => set_clock(-730)?,
        }
        Ok(())
    }
}

fn cut_power(hosts: &[Host]) -> Result<()> {
    hosts.iter().try_for_each(Host::kill)?;
    Ok(hosts.iter().try_for_each(|host| host.disk.power_loss(Loss::Unsynced))?)
}

/// Ends all faults. Masters that are down stay down, for `xebec status` to find.
pub fn heal(cluster: &Cluster) -> Result<()> {
    cluster.backups.set(Conditions::default());
    for host in &cluster.hosts {
        host.disk.set(Conditions::default());
        host.clock.set(Time::default())?;
        host.set_connected(true)?;
    }
    Ok(())
}
