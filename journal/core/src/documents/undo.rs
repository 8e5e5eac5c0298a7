//! An undo: its request, its plan and its result. No document holds a Secret's values.

use super::{FieldDifference, Unreadable};
use crate::{Author, Gap, ObjectRef, Selection};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A request to plan an undo, or to carry one out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct UndoRequest {
    /// The changes to undo, with what they caused. It needs `since` or `change`.
    pub selection: Selection,
    /// How.
    pub options: UndoOptions,
    /// The [`UndoPlan::digest`] that the user has confirmed. Without it the request is a dry run.
    pub digest: Option<String>,
    /// The [`UndoResult::id`] of the undo that this request continues. Without it, the ID follows from the digest.
    pub id: Option<String>,
}

/// What an undo may do beyond the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct UndoOptions {
    /// Delete the objects that the selected changes created.
    pub delete_created: bool,
    /// Give ServiceAccounts their old UIDs, which makes their old tokens valid again.
    pub keep_service_account_uids: bool,
    /// What to do about later changes.
    pub conflicts: ConflictPolicy,
    /// Go ahead although the plan has gaps.
    pub allow_gaps: bool,
}

/// What an undo does about a [`Conflict`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ConflictPolicy {
    /// Leave the later change, and undo the rest.
    #[default]
    Keep,
    /// Overwrite the later change.
    Overwrite,
}

/// The response to an [`UndoRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UndoResponse {
    /// The plan, as it was when the request began.
    pub plan: UndoPlan,
    /// `None` for a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<UndoResult>,
}

/// What an undo would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UndoPlan {
    /// Identifies the selected changes. A request with it selects none that were made after this plan, and overwrites none.
    /// Carrying out a part of the plan does not change it.
    pub digest: String,
    /// The writes, in order.
    pub steps: Vec<Step>,
    /// The number of further steps, for which the response has no space.
    pub steps_omitted: usize,
    /// The number of objects that are as wanted already.
    pub unchanged: usize,
    /// What the selection covers, and an undo leaves alone.
    pub ignored: Ignored,
    /// The later changes that are in the way.
    pub conflicts: Vec<Conflict>,
    /// What cannot return.
    pub losses: Vec<Loss>,
    /// The created objects that stay, since their deletion was not asked for.
    pub kept_creations: Vec<ObjectRef>,
    /// The objects that were both created and deleted within the selection, and return for the same reason.
    pub restored_creations: Vec<ObjectRef>,
    /// The clients that have made a change again after it was undone.
    pub repetitions: Vec<Repetition>,
    /// The first change of an earlier undo that the steps take back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reversed_undo: Option<i64>,
    /// The gaps from the selection's beginning until now.
    pub gaps: Vec<Gap>,
}

/// The numbers of what a selection covers, and an undo leaves alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Ignored {
    /// Changes by the control loops and the nodes.
    pub control_plane: usize,
    /// Objects whose deletion began before the selection, and ended in it.
    pub earlier_deletions: usize,
    /// Deleted objects that controllers make again, such as pods.
    pub derived: usize,
    /// Changes of cluster-scoped objects that the selection's namespace leaves out, by the users of the selected changes.
    pub cluster_scoped: usize,
}

/// What an undo does to one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// The kind of write.
    pub action: StepAction,
    /// The object.
    pub object: ObjectRef,
    /// From the object as it is now, or was at its deletion, to what it will be.
    #[serde(default)]
    pub differences: Vec<FieldDifference>,
    /// The number of further differences, for which the response has no space.
    #[serde(default)]
    pub differences_omitted: usize,
}

/// The kinds of [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StepAction {
    /// A deleted object returns.
    Restore,
    /// An object that is being deleted loses its `deletionTimestamp`.
    CancelDeletion,
    /// Fields get their earlier values.
    Revert,
    /// A created object is deleted.
    Delete,
}

/// A later change, which the selection does not include, of something that the undo would write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Conflict {
    /// The object.
    pub object: ObjectRef,
    /// From each field as it is now to what the undo wants. Empty if the whole object was deleted or created since.
    #[serde(default)]
    pub differences: Vec<FieldDifference>,
    /// The number of further differences, for which the response has no space.
    #[serde(default)]
    pub differences_omitted: usize,
    /// The ID of the later change, unless it lies in a gap.
    pub change: Option<i64>,
    /// Its time, likewise.
    pub time: Option<Timestamp>,
    /// Its author, if known.
    pub author: Option<Author>,
    /// Whether the plan overwrites it.
    pub is_overwritten: bool,
}

/// Something that does not return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Loss {
    /// The object that it belongs to.
    pub object: ObjectRef,
    /// What it is.
    #[serde(flatten)]
    pub reason: LossReason,
}

/// The kinds of [`Loss`]. Each prints as a phrase that follows the object's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "reason", rename_all = "camelCase")]
pub enum LossReason {
    /// Finalizers of other controllers ran.
    #[error("what the finalizers {} deleted outside the cluster does not return", .finalizers.join(", "))]
    FinalizersRan {
        /// Their names.
        finalizers: Vec<String>,
    },
    /// A CSI driver has deleted the volume.
    #[error("the driver {driver} has deleted the volume and its data")]
    VolumeDeleted {
        /// Its name.
        driver: String,
    },
    /// A released volume's driver may have begun to delete it.
    #[error("it was released, so the driver {driver} may have deleted its data")]
    VolumeReleased {
        /// Its name.
        driver: String,
    },
    /// A local volume's data is aside on its node.
    #[error(
        "its data returns only if the node {node} still has it: for 7 days (--deleted-volume-retention), less on a full disk"
    )]
    DataOnNode {
        /// Its name.
        node: String,
    },
    /// Another Service has the address of the load balancer.
    #[error("its load balancer's address {address} is taken; it gets another")]
    LoadBalancerTaken {
        /// The address.
        address: String,
    },
    /// Another Service has the ClusterIP.
    #[error("its ClusterIP {address} is taken; it gets another")]
    AddressTaken {
        /// The ClusterIP.
        address: String,
    },
    /// Another Service has the node port.
    #[error("its node port {port} is taken; it gets another")]
    NodePortTaken {
        /// The node port.
        port: i64,
    },
    /// A ServiceAccount, or the Secret of its token, returns with a new UID.
    #[error("it gets a new UID, so its tokens stay invalid")]
    TokensRevoked,
    /// A ServiceAccount, or the Secret of its token, waits for a finalizer. To cancel its deletion would revive its tokens.
    #[error("its deletion goes on, so that its tokens stay invalid; undo again when it is gone")]
    CredentialTerminating,
    /// A claim's volume has been bound to another claim.
    #[error("its volume {volume} belongs to another claim now, so it returns as Lost")]
    VolumeTaken {
        /// Its name.
        volume: String,
    },
    /// A claim's volume is gone, and the selection does not have its deletion.
    #[error("its volume {volume} is gone, so it returns as Lost")]
    VolumeGone {
        /// Its name.
        volume: String,
    },
    /// A created object is not deleted, since an older volume would go with it.
    #[error(
        "it stays, since the older volume {volume} would be deleted with it; set that volume's reclaim policy to Retain, and undo again"
    )]
    HoldsOlderVolume {
        /// Its name.
        volume: String,
    },
    /// No undo makes a volume's data deletable.
    #[error("its reclaim policy stays Retain, so that its data is safe; change that by hand")]
    VolumeRetained,
    /// A bootstrap token was revoked by its deletion.
    #[error("a bootstrap token stays revoked; create another")]
    BootstrapToken,
    /// A Node's pod CIDR may have gone to another.
    #[error("only its agent can register a Node; undo again afterwards, for its labels")]
    NodeNotRegistered,
    /// A Namespace or a CRD was created again. To delete it would delete its contents.
    #[error("it was created again with another UID; that one stays, and the deleted objects are restored into it")]
    CreatedAgain,
    /// Another object of its name waits for finalizers.
    #[error("another object of its name is being deleted; undo again when that is gone")]
    NameInUse,
    /// A deleted pod has no controller.
    #[error("no controller creates this pod again")]
    PodWithoutController,
    /// The version to return to cannot be read.
    #[error("it cannot return: {why}")]
    Unreadable {
        /// Why.
        why: Unreadable,
    },
    /// Its namespace, its CRD, its owner or its claim is gone, and the selection does not bring that back.
    #[error("it cannot return without {needs}")]
    DependencyGone {
        /// What is gone.
        needs: ObjectRef,
    },
}

/// A client that has made a change again after it was undone, as a GitOps controller does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Repetition {
    /// The client.
    pub author: Author,
    /// When it last did.
    pub time: Timestamp,
    /// One of the objects.
    pub object: ObjectRef,
    /// How many they are.
    pub objects: usize,
}

/// What one request has carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UndoResult {
    /// The [`Author::undo`] of its transactions.
    pub id: String,
    /// The ID of its first change, by which it can be undone; `None` if it wrote nothing.
    pub change: Option<i64>,
    /// The number of steps that are done.
    pub done: usize,
    /// The number of steps for which the request had no time left. The client sends it again, with `id`.
    pub remaining: usize,
    /// The steps that failed.
    pub failures: Vec<StepFailure>,
    /// What turned out not to return, beyond the plan's losses.
    pub losses: Vec<Loss>,
    /// The clients that made a change again while the undo ran.
    pub repetitions: Vec<Repetition>,
}

/// A step that could not be carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StepFailure {
    /// The object.
    pub object: ObjectRef,
    /// Why.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_request_without_a_digest_is_a_dry_run_that_keeps_later_changes() {
        let request: UndoRequest = serde_json::from_value(json!({"selection": {"change": 7}})).unwrap();
        assert_eq!((request.digest, request.options.conflicts), (None, ConflictPolicy::Keep));

        assert!(serde_json::from_value::<UndoRequest>(json!({"options": {"force": true}})).is_err());
    }

    #[test]
    fn a_loss_round_trips() {
        let loss = Loss { object: ObjectRef::default(), reason: LossReason::Unreadable { why: Unreadable::KeyGone } };
        let json = serde_json::to_value(&loss).unwrap();

        assert_eq!((json["reason"].as_str(), json["why"].as_str()), (Some("unreadable"), Some("keyGone")));
        assert_eq!(serde_json::from_value::<Loss>(json).unwrap(), loss);
    }
}
