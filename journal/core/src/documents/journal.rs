//! Operating the journal: its state, its blocks for other API servers, and purges.

use super::BLOCKS_PATH;
use crate::selection::Parameters;
use crate::{Coverage, ObjectRef, QueryError};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// One API server's copy of the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JournalState {
    /// The server's address.
    pub server: String,
    /// The store's cluster ID, as 16 hexadecimal digits.
    pub cluster_id: String,
    /// What it has, and its gaps.
    pub coverage: Coverage,
    /// The size of its files.
    pub bytes: u64,
    /// The size at which its oldest segments are deleted.
    pub bytes_max: u64,
    /// The age at which they are.
    pub retention_seconds: u64,
    /// Why recording fails at present.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A request for the blocks that have any of some revisions, oldest first. A response ends at [`Self::PAGE_BYTES`]: ask again
/// from behind its last block, until one is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlocksQuery {
    /// `cluster`: the store's cluster ID.
    pub cluster_id: u64,
    /// `first`, included.
    pub first_revision: i64,
    /// `last`, included.
    pub last_revision: i64,
}

impl BlocksQuery {
    /// A response is no larger than this, unless it is a single block.
    pub const PAGE_BYTES: usize = 4 << 20;
    /// No response is larger.
    pub const RESPONSE_BYTES_MAX: usize = 96 << 20;

    /// The path and the query string.
    pub fn url(&self, escape: fn(&str) -> Cow<'_, str>) -> String {
        let mut parameters = Parameters::default();
        parameters.put("cluster", Some(self.cluster_id));
        parameters.put("first", Some(self.first_revision));
        parameters.put("last", Some(self.last_revision));
        parameters.url(BLOCKS_PATH, escape)
    }

    /// Reads a query string, without its `?`.
    pub fn parse(query: &str) -> Result<Self, QueryError> {
        let mut parameters = Parameters::parse(query)?;
        let parsed = Self {
            cluster_id: parameters.require("cluster")?,
            first_revision: parameters.require("first")?,
            last_revision: parameters.require("last")?,
        };
        parameters.finish(parsed)
    }
}

/// A request to erase all recorded values of one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PurgeRequest {
    /// As [`crate::Selection::kind`].
    pub kind: String,
    /// `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// Only count what would be erased.
    #[serde(default)]
    pub dry_run: bool,
}

/// What a purge erases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PurgeResult {
    /// The object.
    pub object: ObjectRef,
    /// The number of its changes whose values this server had.
    pub changes: usize,
    /// Whether it is still in the store. Its next change then records the present value again.
    pub exists: bool,
    /// The ID of the purge as a change; `None` in a dry run.
    pub id: Option<i64>,
}
