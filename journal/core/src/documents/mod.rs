//! The routes of the journal's API, with their requests and responses. Failures are Kubernetes' `Status`.
//!
//! A request with an unknown field is rejected, so that no condition is ignored; a response may have more fields than its
//! reader knows. The `url` methods take `xebec_api::url::escape`.

mod changes;
mod difference;
mod journal;
mod undo;

pub use changes::{Cause, Change, ChangeList, ChangesQuery, Consequence, ObjectQuery, ObjectVersion, Unreadable};
pub use difference::{FieldDifference, FieldPath, FieldValue, PathStep};
pub use journal::{BlocksQuery, JournalState, PurgeRequest, PurgeResult};
pub use undo::{
    Conflict, ConflictPolicy, Ignored, Loss, LossReason, Repetition, Step, StepAction, StepFailure, UndoOptions,
    UndoPlan, UndoRequest, UndoResponse, UndoResult,
};

/// GET with a [`ChangesQuery`]: a [`ChangeList`].
pub const CHANGES_PATH: &str = "/xebec.io/v1/changes";
/// GET with an [`ObjectQuery`]: an [`ObjectVersion`].
pub const OBJECT_PATH: &str = "/xebec.io/v1/changes/object";
/// GET: this server's [`JournalState`].
pub const JOURNAL_PATH: &str = "/xebec.io/v1/journal";
/// GET with a [`BlocksQuery`]: a sequence of [blocks](crate::Block), as `application/octet-stream`.
pub const BLOCKS_PATH: &str = "/xebec.io/v1/journal/blocks";
/// POST of a [`PurgeRequest`]: a [`PurgeResult`].
pub const PURGE_PATH: &str = "/xebec.io/v1/journal/purge";
/// POST of an [`UndoRequest`]: an [`UndoResponse`].
pub const UNDO_PATH: &str = "/xebec.io/v1/undo";

/// The API group in which RBAC grants `list` on [`CHANGES_RESOURCE`].
pub const GROUP: &str = "xebec.io";
/// The resource that stands for the history in RBAC.
pub const CHANGES_RESOURCE: &str = "changes";
/// The `Status` reason of the 404 from a server that keeps no journal.
pub const REASON_NO_JOURNAL: &str = "NoJournal";
/// The `Status` reason of the 409 for an undo whose plan is no longer the one that was confirmed.
pub const REASON_PLAN_CHANGED: &str = "PlanChanged";
