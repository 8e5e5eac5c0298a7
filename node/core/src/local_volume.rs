//! What a node does with the directories of its local volumes (ADR 0170).
//!
//! A directory is made at its volume's first mount, and the PersistentVolume records that before a pod starts. When the volume is
//! `Released` with the policy `Delete`, the directory is moved aside, and the PersistentVolume records that too. It is erased after
//! the retention time, or sooner if the disk is short of space. Until then it returns to any volume that has its handle.
//!
//! - A directory is made only if nothing says that it has existed. Otherwise a database would start empty.
//! - A missing PersistentVolume deletes nothing.
//! - A directory stays while a pod uses it, or while one of the volumes with its handle is not to be deleted.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use xebec_api::typed::local_volume::{self, Directory, is_to_be_deleted};

use crate::{
    eviction::{Availability, Policy, Signal, Threshold},
    validate::path_component,
};

/// How far a node's clock may be ahead of the masters'.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);
/// How far above the eviction thresholds deleted volumes keep a disk, in percent of its capacity: pods go on writing while one is
/// erased.
const HEADROOM_PERCENT: u64 = 5;

/// What a node's disk has of one volume.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traces {
    /// Whether the directory is in its place.
    pub has_directory: bool,
    /// Whether it was moved aside, and is not erased yet.
    pub is_aside: bool,
    /// Whether the node has noted that it once had the directory.
    pub has_marker: bool,
    /// When the node's data directory was made, if the file system tells.
    pub data_dir_created: Option<Timestamp>,
}

/// Where a pod's directory comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It is in its place.
    Present,
    /// It is moved back.
    Aside,
    /// It is made, empty.
    New,
}

/// Why a pod gets no directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// It has existed.
    #[error("is missing; restore it, or create it with mode 777 to start with an empty volume")]
    Lost,
    /// The volume names this other node, although its node affinity lets the pod run here.
    #[error("is on the node {0}; run the pod there, or move the directory to this node")]
    OnOtherNode(String),
    /// Its claim is gone.
    #[error("belongs to a released volume; delete the pod, and bind the volume to a claim again")]
    Released,
}

/// Decides on the directory of a volume that a pod on `node` mounts. `volume` must come from a live read.
///
/// # Errors
/// The pod must wait, with this reason.
pub fn origin(volume: &PersistentVolume, node: &str, traces: Traces) -> Result<Origin, Refusal> {
    if is_to_be_deleted(volume) {
        return Err(Refusal::Released);
    }
    if traces.has_directory {
        return Ok(Origin::Present);
    }
    if traces.is_aside {
        return Ok(Origin::Aside);
    }
    if let Some(other) = local_volume::node(volume).filter(|named| *named != node) {
        return Err(Refusal::OnOtherNode(other.to_owned()));
    }

    // A volume of an earlier release has no record. If it is older than the data directory, it was in one that is lost.
    let times = volume.metadata.creation_timestamp.as_ref().zip(traces.data_dir_created);
    let is_older = times.is_some_and(|(provisioned, created)| created.duration_since(provisioned.0) > CLOCK_SKEW_MAX);
    let has_existed =
        Directory::of(volume).is_some() || traces.has_marker || is_older || local_volume::is_of_earlier_claim(volume);
    if has_existed { Err(Refusal::Lost) } else { Ok(Origin::New) }
}

/// A directory that was moved aside. The oldest sorts first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deleted {
    /// When, in seconds since 1970.
    pub at_seconds: i64,
    /// The name that it had.
    pub name: String,
}

/// A node's local volumes, in the API and on its disk. Directories go by their names.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The PersistentVolumes that name the node.
    pub volumes: Vec<Arc<PersistentVolume>>,
    /// Whether those are all. An API server that does not list them for nodes takes no record either.
    pub is_listed: bool,
    /// The handles that a controller of an earlier release has ordered deleted, in the Node's annotations.
    pub orders: Vec<String>,
    /// The directories that are in their places.
    pub present: BTreeSet<String>,
    /// Those of them that pods have mounted.
    pub in_use: BTreeSet<String>,
    /// Those that were moved aside.
    pub deleted: BTreeSet<Deleted>,
}

/// One step for a directory. It depends on those before it.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Deletes the directory, in a way that can be undone.
    MoveAside,
    /// Undoes that.
    MoveBack,
    /// Writes the record, unless the volume has changed since it was read.
    Record(Arc<PersistentVolume>, Directory),
    /// Removes the order for this handle from the Node.
    RemoveOrder(String),
}

impl Observed {
    fn volumes_by_directory(&self) -> BTreeMap<String, Vec<&Arc<PersistentVolume>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for volume in &self.volumes {
            if let Some(handle) = local_volume::handle(volume) {
                all.entry(path_component(handle).into_owned()).or_default().push(volume);
            }
        }
        all
    }

    /// The steps of each directory that has any. Only a plan from a live read may be carried out.
    pub fn plan(&self) -> BTreeMap<String, Vec<Step>> {
        let mut directories = self.volumes_by_directory();
        for handle in &self.orders {
            directories.entry(path_component(handle).into_owned()).or_default();
        }

        let planned = directories.into_iter().map(|(name, volumes)| {
            let steps = self.steps(&name, &volumes);
            (name, steps)
        });
        planned.filter(|(_, steps)| !steps.is_empty()).collect()
    }

    fn steps(&self, name: &str, volumes: &[&Arc<PersistentVolume>]) -> Vec<Step> {
        let is_wanted = volumes.iter().any(|volume| !is_to_be_deleted(volume));
        if !is_wanted && self.in_use.contains(name) {
            return Vec::new();
        }

        let is_present = self.present.contains(name);
        let returns = is_wanted && !is_present && self.deleted.iter().any(|deleted| deleted.name == name);
        let mut steps = Vec::new();
        if returns {
            steps.push(Step::MoveBack);
        } else if is_present && !is_wanted {
            steps.push(Step::MoveAside);
        }

        for volume in volumes.iter().filter(|_| self.is_listed) {
            let record = if is_to_be_deleted(volume) {
                Some(Directory::Deleted)
            } else {
                (is_present || returns).then_some(Directory::Created)
            };
            if let Some(record) = record
                && Directory::of(volume) != Some(record)
            {
                steps.push(Step::Record(Arc::clone(volume), record));
            }
        }

        let orders = self.orders.iter().filter(|handle| path_component(handle) == name);
        steps.extend(orders.cloned().map(Step::RemoveOrder));
        steps
    }

    /// Whether a volume's directory has existed, and is neither in its place nor aside.
    pub fn has_lost(&self, volume: &PersistentVolume) -> bool {
        let name = path_component(local_volume::handle(volume).unwrap_or_default());
        Directory::of(volume) == Some(Directory::Created)
            && !self.present.contains(&*name)
            && self.deleted.iter().all(|deleted| deleted.name != name)
    }

    /// The deleted directories that no known volume may want back, the oldest first. A volume whose deletion is not recorded yet
    /// may still be bound again.
    pub fn erasable(&self) -> Vec<Deleted> {
        let volumes = self.volumes_by_directory();
        let is_final = |volume: &&Arc<PersistentVolume>| {
            is_to_be_deleted(volume) && Directory::of(volume) == Some(Directory::Deleted)
        };
        let is_erasable = |deleted: &&Deleted| {
            self.present.contains(&deleted.name) || volumes.get(&deleted.name).into_iter().flatten().all(is_final)
        };
        self.deleted.iter().filter(is_erasable).cloned().collect()
    }

    /// Those of them that have been kept for `retention`. None without a list of the volumes: a restore may have brought one back.
    pub fn expired(&self, retention: Duration, now: Timestamp) -> Vec<Deleted> {
        if !self.is_listed {
            return Vec::new();
        }

        let age_seconds = |deleted: &Deleted| u64::try_from(now.as_second().saturating_sub(deleted.at_seconds));
        let mut erasable = self.erasable();
        erasable.retain(|deleted| age_seconds(deleted).unwrap_or(0) >= retention.as_secs());
        erasable
    }
}

/// The thresholds for volumes on a disk of their own. An amount was chosen for the size of another disk, but a percentage fits any.
pub fn for_separate_disk(policy: &Policy) -> Policy {
    let mut policy = policy.clone();
    policy.hard.retain(|_, threshold| matches!(threshold, Threshold::Percent(_)));
    policy.soft.retain(|_, (threshold, _)| matches!(threshold, Threshold::Percent(_)));
    policy
}

/// Whether deleted volumes must make room on their file system. The image thresholds count too: it is usually the same one.
pub fn is_short_of_space(policy: &Policy, bytes: Availability, inodes: Availability) -> bool {
    let is_short = |Availability { available, capacity }, signals: [Signal; 2]| {
        let hard = signals.iter().filter_map(|signal| policy.hard.get(signal));
        let soft = signals.iter().filter_map(|signal| Some(&policy.soft.get(signal)?.0));
        let threshold = hard.chain(soft).map(|threshold| threshold.amount(capacity)).max().unwrap_or(0);
        capacity > 0 && available < threshold.saturating_add(capacity / 100 * HEADROOM_PERCENT)
    };
    is_short(bytes, [Signal::NodeFsBytes, Signal::ImageFsBytes])
        || is_short(inodes, [Signal::NodeFsInodes, Signal::ImageFsInodes])
}
