//! What the `undo` workload records. A history of format 1 has no lines for it, so the rounds are a file of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// New values by JSON pointer; `None` removes the field.
pub type Edits = BTreeMap<String, Option<String>>;

/// One client's writes to objects of its own, and the undo of the wrong ones. Objects are named `resource/namespace/name`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    /// Also the name of its namespace.
    pub name: String,
    /// The kind of mistake.
    pub mistake: String,
    /// The acknowledged writes, in order. A write with an unknown outcome ends the round.
    pub writes: Vec<Write>,
    /// `None` if no API server answered.
    pub listing: Option<Listing>,
    /// `None` if the round ended before, or the journal has a gap in it.
    pub undo: Option<Undo>,
}

/// An acknowledged write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The user who made it.
    pub user: String,
    /// Whether it is to be undone.
    pub is_wrong: bool,
    /// `resource/namespace/name`.
    pub object: String,
    /// What it did.
    pub effect: Effect,
    /// Unknown for a deletion.
    pub revision: Option<u64>,
}

/// What a write did.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    /// With the API server's response.
    Create(Value),
    /// Each of these fields had another value before.
    Update(Edits),
    /// Its dependents go too.
    Delete,
}

/// What the journal says of a round's users, after their last write.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// In any order.
    pub changes: Vec<Listed>,
    /// The revisions that it reports as unknown.
    pub gaps: Vec<RangeInclusive<u64>>,
}

/// A change in the journal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listed {
    /// Its ID.
    pub revision: u64,
    /// Its author.
    pub user: String,
    /// `resource/namespace/name`.
    pub object: String,
    /// `create`, `update` or `delete`.
    pub action: String,
}

/// How an undo ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Undo {
    /// It never succeeded; this is the last error.
    Failed(String),
    /// It reported that nothing is left to do.
    Done(Undone),
}

/// What the plans of a successful undo said, and what was there afterwards.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Undone {
    /// Whether the deletion of created objects was asked for.
    pub deletes_created: bool,
    /// Whether a response was lost on the way.
    pub is_resumed: bool,
    /// The objects with a conflict.
    pub conflicts: BTreeSet<String>,
    /// The Services whose ClusterIP or node port was taken.
    pub taken: BTreeSet<String>,
    /// Those of the round's objects that exist.
    pub objects: BTreeMap<String, Value>,
}
