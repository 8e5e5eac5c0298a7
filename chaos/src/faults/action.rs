//! Fault actions: how each is injected and healed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use anyhow::Result;
use nix::sys::signal::Signal;

use super::{
    Clock, DiskTrouble, Flip, Guest, Handover, Limit, NodeTrouble, PowerLoss, Replace, Restore, Rolling, Rotation,
    names,
};
use crate::stores::Hosts;

/// Packets from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
}

/// A fault to inject. Members are given by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultAction {
    /// SIGKILL; healed by a restart.
    Kill(Vec<usize>),
    /// SIGSTOP; healed by SIGCONT.
    Pause(Vec<usize>),
    /// A partition: all packets on these links are dropped.
    Cut(Vec<Link>),
    /// A partition that alternates with a healthy network.
    Flap(Vec<Link>),
    /// A partition of the first links, replaced after a while by one of the second.
    Turn(Vec<Link>, Vec<Link>),
    /// Power loss; healed by a restart from what was synced.
    PowerLoss(PowerLoss),
    /// A slow, full or failing disk.
    Disk(DiskTrouble),
    /// A worker host, or what runs on it.
    Node(NodeTrouble),
    /// A flipped bit; healed by flipping it back.
    Flip(Flip),
    /// Packet loss, in percent.
    Lose(Vec<Link>, u32),
    /// Packet delay, with this mean.
    Slow(Vec<Link>, Duration),
    /// Removal of a member; healed by adding a new one on its host.
    Replace(Replace),
    /// An additional member; healed by its removal.
    Guest(Guest),
    /// Leader transfer; nothing to heal.
    Handover(Handover),
    /// A rolling restart or upgrade.
    Rolling(Rolling),
    /// A lowered resource limit.
    Limit(Limit),
    /// A snapshot that is saved, restored and compared.
    Restore(Restore),
    /// Certificate rotation; healed by trusting only the newest CA.
    Rotate(Rotation),
    /// A wrong wall clock.
    Clock(Clock),
}

impl FaultAction {
    /// Injects the fault. Its `Display` text may gain details.
    ///
    /// # Errors
    /// A system call, command or RPC fails.
    pub async fn inject(&mut self, hosts: &Hosts) -> Result<()> {
        match self {
            Self::Kill(members) => {
                // Signal all first, so that they do not observe each other's failures one by one.
                each(members, |member| hosts.member(member).signal(Signal::SIGKILL))?;
                each(members, |member| hosts.member(member).kill())
            }
            Self::Pause(members) => each(members, |member| hosts.member(member).signal(Signal::SIGSTOP)),
            Self::Cut(links) | Self::Flap(links) | Self::Turn(links, _) => lose(hosts, links, 100),
            Self::Lose(links, percent) => lose(hosts, links, *percent),
            Self::Slow(links, mean) => {
                let mut late = by_receiver(links).into_iter();
                late.try_for_each(|(member, from)| hosts.member(member).hear_late(hosts, &from, *mean))
            }
            Self::PowerLoss(loss) => loss.inject(hosts),
            Self::Disk(trouble) => trouble.inject(hosts),
            Self::Node(trouble) => trouble.inject(hosts).await,
            Self::Flip(flip) => flip.inject(hosts),
            Self::Replace(replace) => replace.inject(hosts).await,
            Self::Guest(guest) => guest.inject(hosts).await,
            Self::Handover(handover) => handover.inject(hosts).await,
            Self::Rolling(rolling) => rolling.inject(hosts).await,
            Self::Restore(restore) => restore.inject(hosts).await,
            Self::Rotate(rotation) => rotation.inject(hosts).await,
            Self::Limit(limit) => limit.inject(hosts),
            Self::Clock(clock) => clock.inject(hosts),
        }
    }

    /// Advances a two-phase fault to its second phase.
    ///
    /// # Errors
    /// nft fails.
    pub fn turn(&self, hosts: &Hosts) -> Result<()> {
        match self {
            // Each member's rules are replaced atomically, so no packet slips through.
            Self::Turn(_, then) => lose(hosts, then, 100),
            _ => Ok(()),
        }
    }

    /// Heals the fault, even after a partly failed [`FaultAction::inject`].
    ///
    /// # Errors
    /// A system call, command or RPC fails, or a member misbehaved.
    pub async fn heal(&mut self, hosts: &Hosts) -> Result<()> {
        match self {
            Self::Kill(members) => each(members, |member| hosts.member(member).start()),
            Self::Pause(members) => each(members, |member| hosts.member(member).signal(Signal::SIGCONT)),
            Self::Cut(links) | Self::Flap(links) | Self::Lose(links, _) => hear(hosts, links.iter()),
            Self::Turn(first, then) => hear(hosts, first.iter().chain(then.iter())),
            Self::Slow(links, _) => {
                for member in by_receiver(links).into_keys() {
                    hosts.member(member).remove_delay();
                }
                Ok(())
            }
            Self::PowerLoss(loss) => loss.heal(hosts),
            Self::Disk(trouble) => trouble.heal(hosts),
            Self::Node(trouble) => trouble.heal(hosts).await,
            Self::Flip(flip) => flip.heal(hosts),
            Self::Replace(replace) => replace.heal(hosts).await,
            Self::Guest(guest) => guest.heal(hosts).await,
            Self::Handover(_) => Ok(()),
            Self::Rolling(rolling) => rolling.heal(hosts).await,
            Self::Restore(restore) => restore.heal(hosts),
            Self::Rotate(rotation) => rotation.heal(hosts).await,
            Self::Limit(limit) => limit.heal(hosts),
            Self::Clock(clock) => clock.heal(hosts),
        }
    }
}

/// Drops `percent` of the packets on these links.
fn lose(hosts: &Hosts, links: &[Link], percent: u32) -> Result<()> {
    by_receiver(links).iter().try_for_each(|(member, from)| hosts.member(*member).drop_from(hosts, from, percent))
}

/// Restores these links.
fn hear<'a>(hosts: &Hosts, links: impl Iterator<Item = &'a Link>) -> Result<()> {
    let deaf: BTreeSet<usize> = links.map(|link| link.to).collect();
    deaf.into_iter().try_for_each(|member| hosts.member(member).hear_all())
}

fn by_receiver(links: &[Link]) -> BTreeMap<usize, Vec<usize>> {
    let mut hearers: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for link in links {
        hearers.entry(link.to).or_default().push(link.from);
    }
    hearers
}

fn each(members: &[usize], apply: impl Fn(usize) -> Result<()>) -> Result<()> {
    members.iter().try_for_each(|member| apply(*member))
}

fn arrows(links: &[Link]) -> String {
    let links = links.iter().map(|link| format!("m{}\u{21f8}m{}", link.from + 1, link.to + 1));
    links.collect::<Vec<_>>().join(" ")
}

impl fmt::Display for FaultAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(members) | Self::Pause(members) => write!(out, "{}", names(members)),
            Self::Cut(links) | Self::Flap(links) => write!(out, "{}", arrows(links)),
            Self::Turn(first, then) => write!(out, "{}, then {}", arrows(first), arrows(then)),
            Self::Slow(links, mean) => write!(out, "{} ms on {}", mean.as_millis(), arrows(links)),
            Self::Lose(links, percent) => write!(out, "{percent} % of {}", arrows(links)),
            Self::PowerLoss(loss) => write!(out, "{loss}"),
            Self::Disk(trouble) => write!(out, "{trouble}"),
            Self::Node(trouble) => write!(out, "{trouble}"),
            Self::Flip(flip) => write!(out, "{flip}"),
            Self::Replace(replace) => write!(out, "{replace}"),
            Self::Guest(guest) => write!(out, "{guest}"),
            Self::Handover(handover) => write!(out, "{handover}"),
            Self::Rolling(rolling) => write!(out, "{rolling}"),
            Self::Restore(restore) => write!(out, "{restore}"),
            Self::Rotate(rotation) => write!(out, "{rotation}"),
            Self::Limit(limit) => write!(out, "{limit}"),
            Self::Clock(clock) => write!(out, "{clock}"),
        }
    }
}
