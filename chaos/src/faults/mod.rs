//! Faults. Pure code plans each one from a seed, and an `Injection` carries it out. A new fault is a file with its plans and an
//! entry in `catalog.rs`.

mod action;
mod catalog;
mod certificates;
mod child;
pub(crate) mod clock;
mod command;
mod degraded;
mod disks;
mod flip;
mod full_store;
mod gray;
mod injection;
mod kill;
mod limits;
mod membership;
mod node;
mod old_image;
mod overlap;
mod partial;
mod partition;
mod pause;
mod requirements;
mod restore;
mod rolling;
mod silent;

use rand::{rngs::StdRng, seq::SliceRandom as _};
use xebec_chaos_core::checks::plane::QUORUM_LOST;

pub use action::{FaultAction, Link};
pub(crate) use catalog::{FaultKind, Hold, Need, Selection, built_in, capabilities};
pub use certificates::Rotation;
pub use clock::Clock;
pub use disks::{DiskTrouble, PowerLoss};
pub use flip::Flip;
pub(crate) use injection::{FaultTarget, Injection};
pub use limits::Limit;
pub use membership::{Guest, Handover, Replace};
pub use node::{LOST_NODE, NodeTrouble};
pub use overlap::goes_within;
pub use requirements::{Requirement, plane_capabilities, store_capabilities};
pub use restore::Restore;
pub use rolling::Rolling;

/// The state of the cluster that a fault is planned from.
#[derive(Clone, Copy, Debug)]
pub struct ClusterState {
    /// Number of members.
    pub members: usize,
    /// The store's leader, if known.
    pub leader: Option<usize>,
    /// The master whose scheduler leads, of a control plane.
    pub scheduler: Option<usize>,
    /// The master whose controllers lead, of a control plane.
    pub controllers: Option<usize>,
    /// Worker hosts of a control plane.
    pub workers: u8,
}

impl ClusterState {
    /// The state of a store without a control plane.
    pub fn of_store(members: usize, leader: Option<usize>) -> Self {
        Self { members, leader, scheduler: None, controllers: None, workers: 0 }
    }

    /// The leader, or a random member if there is none.
    fn leader_or_any(self, rng: &mut StdRng) -> usize {
        self.leader.unwrap_or_else(|| rand::RngExt::random_range(rng, 0..self.members))
    }
}

/// A kind of fault.
#[derive(Clone, Copy)]
pub struct Fault {
    /// As in `--faults`.
    pub name: &'static str,
    /// In one line.
    pub about: &'static str,
    /// Its requirement.
    pub needs: Requirement,
    /// Plans one occurrence.
    pub plan: fn(ClusterState, &mut StdRng) -> FaultAction,
    /// How long it lasts.
    pub lasts: Lasts,
}

/// How long a fault lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasts {
    /// Some seconds.
    Seconds,
    /// Shorter than the node monitor grace period.
    Unmissed,
    /// Longer than the node monitor grace period.
    UntilMissed,
}

/// The faults that a [`FaultAction`] carries out; `xebec chaos --faults list` has more. The deprecated `FAULTS` is the
/// beginning of this list.
pub const ALL_FAULTS: &[Fault] = &[
    fault("kill-one", "SIGKILL for a member", Requirement::Processes, kill::one),
    fault("kill-leader", "SIGKILL for the leader", Requirement::Processes, kill::leader),
    fault("kill-minority", "SIGKILL for a minority", Requirement::Processes, kill::minority),
    fault("kill-majority", "SIGKILL for a majority", Requirement::Processes, kill::majority),
    fault("kill-all", "SIGKILL for all members at once", Requirement::Processes, kill::all),
    fault("pause-leader", "SIGSTOP for the leader beyond its election timeout", Requirement::Processes, pause::leader),
    fault("pause-one", "SIGSTOP for a member", Requirement::Processes, pause::one),
    fault("pause-all", "SIGSTOP for all members", Requirement::Processes, pause::all),
    fault("kill-scheduler", "SIGKILL for the master whose scheduler leads", Requirement::ControlPlane, kill::scheduler),
    fault(
        "kill-controllers",
        "SIGKILL for the master whose controllers lead",
        Requirement::ControlPlane,
        kill::controllers,
    ),
    fault(
        "pause-scheduler",
        "SIGSTOP for the master whose scheduler leads",
        Requirement::ControlPlane,
        pause::scheduler,
    ),
    fault(
        "pause-controllers",
        "SIGSTOP for the master whose controllers lead",
        Requirement::ControlPlane,
        pause::controllers,
    ),
    fault("agent-killed", "SIGKILL for a node agent", Requirement::Nodes, node::agent),
    fault("runtime-killed", "SIGKILL for a node's container runtime", Requirement::Containers, node::runtime),
    fault(LOST_NODE, "a whole worker host, until its pods run elsewhere", Requirement::Nodes, node::host)
        .lasting(Lasts::UntilMissed),
    fault("node-cut", "a worker host is partitioned from the masters", Requirement::Nodes, node::network)
        .lasting(Lasts::Unmissed),
    fault(
        "node-clock",
        "a worker host's wall clock jumps, by seconds to an hour",
        Requirement::NodeClocks,
        node::clock,
    ),
    fault("halves", "a partition into a majority and a minority", Requirement::Networks, partition::halves),
    fault("leader-alone", "the leader is isolated", Requirement::Networks, partition::leader_alone),
    fault(
        "left-behind",
        "a follower is isolated, and then the leader instead",
        Requirement::Networks,
        partition::left_behind,
    ),
    fault("bridge", "two members are partitioned; both reach the third", Requirement::Networks, partition::bridge),
    fault("one-way", "the leader can send but not receive", Requirement::Networks, partition::one_way),
    fault(
        "cut-off",
        "a member is isolated beyond the node monitor grace period",
        Requirement::Networks,
        partition::cut_off,
    )
    .lasting(Lasts::UntilMissed),
    fault("flapping", "the leader's links break and heal twice a second", Requirement::Networks, partition::flapping),
    fault(
        "lossy",
        "a tenth to a half of a member's packets are lost, each way",
        Requirement::Networks,
        partition::lossy,
    ),
    fault("slow", "a member's packets arrive 10 to 200 ms late, each way", Requirement::Queues, partition::slow),
    fault("power-loss", "a member is killed and its unsynced writes are lost", Requirement::Disks, disks::power_loss),
    fault("power-loss-all", "power loss of all members at once", Requirement::Disks, disks::power_loss_all),
    fault("torn-writes", "power loss in the middle of a write, for any number", Requirement::Disks, disks::torn_writes),
    fault("disk-slow", "the leader's syncs take 20 to 400 ms", Requirement::Disks, disks::slow),
    fault("disk-hang", "the leader's syncs hang", Requirement::Disks, disks::hang),
    fault("disk-full", "a full disk on one member, or on all", Requirement::Disks, disks::full),
    fault("disk-failing", "the leader's syncs fail: it must stop", Requirement::Disks, disks::failing),
    fault("bit-flip", "a bit of a stopped member's log, keyspace or snapshot", Requirement::Store, flip::one),
    fault("member-replace", "a member is removed, wiped and added again", Requirement::Store, membership::replace),
    fault(
        "member-replace-leader",
        "the leader is removed, wiped and added again",
        Requirement::Store,
        membership::replace_leader,
    ),
    fault("member-guest", "a further member: learner, voter, removed", Requirement::Store, membership::guest),
    fault("handover", "leader transfer", Requirement::Store, membership::handover),
    fault(
        "rolling-restart",
        "one member after the other is stopped and started",
        Requirement::Processes,
        rolling::restart,
    ),
    fault(
        "rolling-upgrade",
        "rolling restart into the binary of --upgrade-to, and back",
        Requirement::Builds,
        rolling::upgrade,
    ),
    fault("certificate-rotation", "all certificates are renewed under load", Requirement::Store, certificates::leaves),
    fault(
        "authority-rotation",
        "the CA is replaced under load, and the old one is no longer trusted",
        Requirement::Ours,
        certificates::authority,
    ),
    fault(
        "snapshot-restore",
        "a snapshot is saved under load, restored, and compared with the store",
        Requirement::Ours,
        restore::of_one,
    ),
    fault("limit-files", "the leader may open three more files", Requirement::Processes, limits::files),
    fault("limit-memory", "a member gets no more memory", Requirement::Cgroups, limits::memory),
    fault("clock-jump", "a member's wall clock jumps, by seconds to a day", Requirement::Clocks, clock::jump),
    fault(
        "clock-drift",
        "a member's wall clock runs up to a fifth too fast or slow",
        Requirement::Clocks,
        clock::drift,
    ),
    fault(
        QUORUM_LOST,
        "SIGKILL for a majority, beyond the node monitor grace period",
        Requirement::ControlPlane,
        kill::majority,
    )
    .lasting(Lasts::UntilMissed),
    fault("child-kill", "SIGKILL for one of a master's three child processes", Requirement::ControlPlane, child::kill),
    fault(
        "child-pause",
        "SIGSTOP for one of a master's three child processes",
        Requirement::ControlPlane,
        child::pause,
    ),
];

const fn fault(
    name: &'static str,
    about: &'static str,
    needs: Requirement,
    plan: fn(ClusterState, &mut StdRng) -> FaultAction,
) -> Fault {
    Fault { name, about, needs, plan, lasts: Lasts::Seconds }
}

impl Fault {
    const fn lasting(self, lasts: Lasts) -> Self {
        Self { lasts, ..self }
    }
}

/// The fault of a name.
pub fn find(name: &str) -> Option<&'static Fault> {
    ALL_FAULTS.iter().find(|fault| fault.name == name)
}

/// `count` random members, sorted.
fn random_members(state: ClusterState, rng: &mut StdRng, count: usize) -> Vec<usize> {
    let mut members: Vec<usize> = (0..state.members).collect();
    members.shuffle(rng);
    members.truncate(count);
    members.sort_unstable();
    members
}

/// `m1 m3`.
fn names(members: &[usize]) -> String {
    members.iter().map(|member| format!("m{}", member + 1)).collect::<Vec<_>>().join(" ")
}
