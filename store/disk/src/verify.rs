use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use xebec_store_core::{EventKind, KeyValue, LogPosition, ReadView, Revision};

use crate::database::{Database, verify_tables};
use crate::encoding::{self, Change};
use crate::manifest;
use crate::marker::{MARKER_NAME, Marker};
use crate::options::{BLOCK_CACHE_BYTES, Column, Options};
use crate::sizes::{Held, change_bytes, version_bytes};
use crate::{DiskError, View, digest};

/// A summary of a verified keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The last log entry in it.
    pub position: Option<LogPosition>,
    /// The durable position.
    pub promised: Option<LogPosition>,
    /// The local Raft log's flushed index, see [`Keyspace::log_kept`](crate::Keyspace::log_kept).
    pub log_kept: u64,
    /// Its revision.
    pub revision: Revision,
    /// Its compacted revision.
    pub compacted: Revision,
    /// Live keys.
    pub keys: u64,
    /// Retained versions and tombstones.
    pub versions: u64,
}

/// Verifies the keyspace in `dir` without modifying it: the marker, RocksDB's manifest, every table's checksum, every
/// record, and the consistency of the column families.
///
/// # Errors
/// [`DiskError::Corrupt`] names the first bad file, with the offset if known.
pub fn verify(dir: &Path) -> Result<Verified, DiskError> {
    let missing = || DiskError::corrupt(dir.join(MARKER_NAME), None, "the file is missing");
    let marker = Marker::read(dir)?.ok_or_else(missing)?;
    let database_dir = marker.database_dir(dir);
    if let Some(recorded) = &marker.manifest {
        manifest::check(&database_dir, recorded)?;
        verify_tables(&database_dir, &marker.tables, u64::MAX)?;
    }

    let database = Database::open_read_only(&database_dir, BLOCK_CACHE_BYTES)?;
    database.verify()?;
    let state = crate::keyspace::check_state(&database, &marker, &Options::default())?;

    let view = View::new(Arc::new(database), state);
    let counted = count(&view)?;
    agree(&view, &counted)?;

    Ok(Verified {
        position: view.position(),
        promised: marker.promised,
        log_kept: view.log_kept()?,
        revision: view.current_revision(),
        compacted: view.compacted_revision(),
        keys: counted.current,
        versions: counted.versions,
    })
}

/// The count and hash of `lease_keys` entries.
#[derive(Default, PartialEq, Eq)]
struct Attachments {
    count: u64,
    sum: u64,
}

impl Attachments {
    fn add(&mut self, entry: &[u8]) {
        self.count += 1;
        self.sum = self.sum.wrapping_add(digest::of_record(entry, &[]));
    }
}

/// Totals from each column family.
#[derive(Default)]
struct Counted {
    current: u64,
    bytes: u64,
    digest: u64,
    /// Lease attachments according to the keys.
    leased: Attachments,
    /// Lease attachments according to `lease_keys`.
    lease_keys: Attachments,
    versions: u64,
    living_versions: u64,
}

fn count(view: &View) -> Result<Counted, DiskError> {
    let mut counted = Counted::default();

    let mut iterator = view.iterate(Column::Current, None);
    iterator.seek_to_first();
    while let Some((key, value)) = iterator.item() {
        let malformed = |_| view.database().malformed(Column::Current);
        let found = encoding::parse_current(value).map_err(malformed)?;
        let version = encoding::parse_version(Bytes::copy_from_slice(key), found.header, |_| Bytes::new());
        let KeyValue { mod_revision, lease, .. } = version.map_err(malformed)?;
        if mod_revision > view.current_revision() {
            let reason =
                format!("{} has mod revision {mod_revision}, which is after the current revision", key.escape_ascii());
            return Err(view.database().corrupt(reason));
        }

        counted.current += 1;
        counted.digest = counted.digest.wrapping_add(digest::of_current(key, &found));
        if !lease.is_none() {
            counted.leased.add(&encoding::lease_keys_key(lease, key));
        }
        iterator.next();
    }
    view.database().finished(&iterator)?;

    let mut iterator = view.iterate(Column::LeaseKeys, None);
    iterator.seek_to_first();
    while let Some(entry) = iterator.key() {
        counted.lease_keys.add(entry);
        iterator.next();
    }
    view.database().finished(&iterator)?;

    let mut iterator = view.iterate_once(Column::ByRevision);
    iterator.seek_to_first();
    while let Some((entry, value)) = iterator.item() {
        let malformed = |_| view.database().malformed(Column::ByRevision);
        let (revision, _) = encoding::parse_revision_key(entry).map_err(malformed)?;
        let change = encoding::parse_change(value).map_err(malformed)?;

        counted.bytes += change_bytes(change.key);
        if change.kind == EventKind::Put {
            counted.bytes += version_bytes(change.key, change.value().len());
            counted.living_versions += u64::from(lives(view, revision, &change)?);
        }
        iterator.next();
    }
    view.database().finished(&iterator)?;

    view.versions(&mut |_| {
        counted.versions += 1;
        std::ops::ControlFlow::Continue(())
    })?;
    Ok(counted)
}

/// Whether the version put at `revision` is still live.
fn lives(view: &View, revision: Revision, change: &Change<'_>) -> Result<bool, DiskError> {
    let Some(live) = view.read(Column::Current, change.key)? else { return Ok(false) };
    let malformed = |_| view.database().malformed(Column::Current);
    let lives = encoding::parse_numbers(&live).map_err(malformed)?.mod_revision == revision;
    let made = digest::of_record(change.key, change.made);
    if lives && made != digest::of_current(change.key, &encoding::parse_current(&live).map_err(malformed)?) {
        let reason = format!("{} does not match the put at revision {revision}", change.key.escape_ascii());
        return Err(view.database().corrupt(reason));
    }
    Ok(lives)
}

fn agree(view: &View, counted: &Counted) -> Result<(), DiskError> {
    let differs = |reason: String| Err(view.database().corrupt(reason));
    let Counted { current, leased, bytes, lease_keys, living_versions, .. } = counted;

    if living_versions != current {
        return differs(format!("{current} live keys, but the history has {living_versions}"));
    }
    if counted.digest != view.state().digest {
        return differs("the digest of the live keys does not match the stored digest".to_owned());
    }

    let held = view.state().held;
    let found = Held { keys: *current, bytes: *bytes };
    if held != found {
        return differs(format!(
            "size counters mismatch: stored {} keys and {} bytes, found {} keys and {} bytes",
            held.keys, held.bytes, found.keys, found.bytes
        ));
    }

    if lease_keys.count != leased.count {
        return differs(format!(
            "{} keys are attached to leases, but the lease index has {}",
            leased.count, lease_keys.count
        ));
    }
    if lease_keys != leased {
        return differs("the lease index does not match the keys' leases".to_owned());
    }
    Ok(())
}
