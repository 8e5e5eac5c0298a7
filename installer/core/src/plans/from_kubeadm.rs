//! `xebec init --from-kubeadm`.

use std::{fmt, net::SocketAddr};

use jiff::{SignedDuration, Timestamp};

use super::restore::first_revision;
use crate::{
    neighbor::Holder,
    plan::{Plan, Refusal},
};

/// Earlier releases keep ClusterIPs in a bitmap instead of IPAddress objects, so they would be given out again.
const MINOR_VERSION_MIN: u32 = 33;
/// An older snapshot is more likely the dry run's than the one of the pause.
const SNAPSHOT_AGE_MAX: SignedDuration = SignedDuration::from_mins(30);
const HOLDER_REMEDY: &str = "stop keepalived or kube-vip";

#[derive(Debug, Default)]
pub struct Observation {
    /// Kubernetes' minor version in the old cluster, and the newest that Xebec serves.
    pub minor_version: Option<u32>,
    pub own_minor_version: u32,
    pub unsupported_flags: usize,
    /// The old cluster's API servers that respond.
    pub running_servers: Vec<SocketAddr>,
    pub holder: Option<Holder>,
    /// The snapshot's revision, and its last renewal of a Lease.
    pub revision: i64,
    pub last_heartbeat: Option<Timestamp>,
    pub now: Timestamp,
}

/// The steps of an `init` that has its first master follow these.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    BuildStore { revision: i64 },
    Install,
    Init(super::init::Step),
}

/// A dry run is made while the old cluster serves, so it only warns of what must hold in the pause.
///
/// # Errors
/// Xebec cannot run this cluster as it is, or writes would be lost.
pub fn plan(seen: &Observation, options: super::init::Options, dry_run: bool) -> Result<Plan<Step>, Refusal> {
    let mut plan = Plan::of([Step::BuildStore { revision: first_revision(seen.revision, seen.now) }, Step::Install]);
    plan.steps.extend(super::init::start(options).map(Step::Init));

    plan.require(require_version(seen), options.force)?;
    if seen.unsupported_flags > 0 {
        let reason = format!("{} of the flags would be left out", seen.unsupported_flags);
        let remedy = "remove them from the copy of the manifests, once you know that the cluster can do without";
        plan.require(Err(Refusal::new(reason, remedy)), options.force)?;
    }

    let holder = Holder::require_none(seen.holder, HOLDER_REMEDY);
    for precondition in [require_stopped(seen), require_recent(seen), holder] {
        match precondition {
            Err(refusal) if dry_run => plan.warnings.push(format!("a real run would now be {refusal}")),
            precondition => plan.require(precondition, options.force)?,
        }
    }
    Ok(plan)
}

/// What must still hold when the store is put in place, which is minutes after the plan or, after an interruption, any time later.
///
/// # Errors
/// The old cluster has served since the snapshot, or may have.
pub fn require_paused(seen: &Observation, force: bool) -> Result<(), Refusal> {
    let mut plan = Plan::<Step>::of([]);
    plan.require(require_stopped(seen), force)?;
    plan.require(require_recent(seen), force)?;
    plan.require(Holder::require_none(seen.holder, HOLDER_REMEDY), force)
}

fn require_version(seen: &Observation) -> Result<(), Refusal> {
    let reason = match seen.minor_version {
        Some(minor) if (MINOR_VERSION_MIN..=seen.own_minor_version).contains(&minor) => return Ok(()),
        Some(minor) => format!("the cluster runs Kubernetes 1.{minor}"),
        None => "the image of kube-apiserver does not tell its version".to_owned(),
    };
    Err(Refusal::new(reason, format!("Xebec takes over from 1.{MINOR_VERSION_MIN} to 1.{}", seen.own_minor_version)))
}

fn require_stopped(seen: &Observation) -> Result<(), Refusal> {
    let Some(server) = seen.running_servers.first() else { return Ok(()) };
    let reason = format!("the API server at {server} still runs, and its writes would be lost");
    Err(Refusal::new(reason, "stop all API servers, and then take the snapshot"))
}

fn require_recent(seen: &Observation) -> Result<(), Refusal> {
    match seen.last_heartbeat {
        Some(last) if seen.now.duration_since(last) > SNAPSHOT_AGE_MAX => {
            let reason = format!("the snapshot ends at {last:.0}, and any later writes would be lost");
            Err(Refusal::new(reason, "take one after the API servers have stopped"))
        }
        _ => Ok(()),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuildStore { .. } => out.write_str("build a store from the snapshot"),
            Self::Install => out.write_str("install it, with kubeadm's CAs and the configuration"),
            Self::Init(step) => step.fmt(out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        plans::init::Options,
        testing::{address, assert_refused},
    };

    fn seen() -> Observation {
        Observation { minor_version: Some(34), own_minor_version: 37, ..Observation::default() }
    }

    #[test]
    fn what_would_lose_writes_stops_only_a_real_run() {
        let hour_ago = Timestamp::UNIX_EPOCH - SignedDuration::from_hours(1);
        for seen in [
            Observation { running_servers: vec![(address(2), 6443).into()], ..seen() },
            Observation { last_heartbeat: Some(hour_ago), ..seen() },
        ] {
            assert_refused(plan(&seen, Options::default(), false), "writes would be lost");
            assert_eq!(plan(&seen, Options::default(), true).unwrap().warnings.len(), 1);
            assert_refused(require_paused(&seen, false), "writes would be lost");
            require_paused(&seen, true).unwrap();
        }
    }

    #[test]
    fn what_xebec_cannot_run_needs_force() {
        for (seen, expected) in [
            (Observation { minor_version: Some(32), ..seen() }, "from 1.33 to 1.37"),
            (Observation { minor_version: Some(38), ..seen() }, "runs Kubernetes 1.38"),
            (Observation { unsupported_flags: 2, ..seen() }, "2 of the flags"),
        ] {
            assert_refused(plan(&seen, Options::default(), true), expected);
            plan(&seen, Options { force: true, ..Options::default() }, false).unwrap();
        }
    }
}
