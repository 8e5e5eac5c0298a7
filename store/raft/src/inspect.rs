//! Read-only access to the log, for checkers of Raft's invariants.

use std::{collections::BTreeSet, sync::Arc};

use openraft::EntryPayload;
use xebec_store_core::Command;
use xebec_store_log::Log;

use crate::{storage::log_store::StoredEntry, types::MemberId, wire};

/// Bytes of log entries read at once.
const READ_BYTES_MAX: usize = 1 << 20;

/// A log entry, to be compared with other members'.
#[derive(Debug, Clone)]
pub struct LoggedEntry {
    /// Its log index.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// CRC-32C of all of it.
    pub digest: u32,
    /// The commands in it.
    pub commands: Arc<[Command]>,
    /// All members, if the entry is a membership.
    pub members: Option<BTreeSet<MemberId>>,
}

/// Up to about 1 MiB of log entries from index `from`, flushed or not, skipping purged ones. May block on the disk.
///
/// # Errors
/// The log's error, as text.
pub(crate) fn logged(log: &Log<StoredEntry>, from: u64) -> Result<Vec<LoggedEntry>, String> {
    let entries = log.read(from..u64::MAX, READ_BYTES_MAX).map_err(|error| error.to_string())?;
    let logged = entries.into_iter().map(|stored| {
        let encoded = wire::encode(&stored.0).map_err(|error| error.to_string())?;
        let members = match &stored.0.payload {
            EntryPayload::Membership(membership) => Some(membership.nodes().map(|(id, _)| *id).collect()),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        };

        Ok(LoggedEntry {
            members,
            index: stored.0.log_id.index,
            term: stored.0.log_id.committed_leader_id().term,
            digest: crc32c::crc32c(&encoded),
            commands: match stored.0.payload {
                EntryPayload::Normal(batch) => batch.0,
                EntryPayload::Blank | EntryPayload::Membership(_) => Arc::default(),
            },
        })
    });

    logged.collect()
}
