//! Copies a master's journal to one place, in rounds.
//!
//! A round writes one file if there are new changes, and nothing otherwise. Each file begins right behind the previous one.
//! Consecutive small files are a run, which is written once more as one file when it ends; the retention then deletes its parts.
//! Nothing here reads or lists a bucket, which the credentials may not allow. The cursor is saved at the end of each run, so
//! after a restart the first file repeats the run that was interrupted.
//!
//! At a gap in the journal it waits: for the API server to fill the gap, or for an archive that is later than the gap.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{base::Base, batch::Batch, place::Place, shared_state::StoreView, source::Source};
use crate::{
    files,
    machine::{Machine, keys::Keys},
};

/// The blocks of one file, unless it has a single one.
const FILE_BYTES: usize = 4 << 20;
const RUN_MAX: Duration = Duration::from_mins(10);
/// The journal notes revisions without a change, such as Lease renewals, only every 10 s. After this it counts as stalled.
const JOURNAL_SILENCE_MAX: SignedDuration = SignedDuration::from_secs(30);

/// How far the copy has come.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cursor {
    place: String,
    store_id: u64,
    /// The last revision of the last file.
    shipped: i64,
    /// The revisions from there up to this one have no change.
    seen: i64,
    /// The place has all changes up to this time.
    until: Timestamp,
    /// The revision of the last shared state in a file.
    shared: i64,
    /// A copy begins with a file even if nothing has changed: by that a restore knows that there is one.
    has_file: bool,
}

/// How a round has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    /// The copy has all that the journal has.
    Done,
    /// The next round has more to copy.
    More,
    /// The copy cannot go on until its place has an archive with this revision. It is 0 if any archive of the store will do.
    NeedsArchive(i64),
}

pub struct Shipper<'a> {
    machine: &'a Machine,
    keys: &'a Keys,
    place: &'a Place,
    store_id: u64,
    source: Source,
    cursor: Option<Cursor>,
    /// The files of the current run as one, and their number.
    run: Option<(Batch, usize)>,
    run_started: Instant,
    /// The time of the journal's last block.
    recorded: Option<Timestamp>,
    /// The size of the newest archive.
    archive_bytes: u64,
}

impl<'a> Shipper<'a> {
    pub fn new(machine: &'a Machine, keys: &'a Keys, place: &'a Place, store_id: u64) -> Self {
        // Without a cursor, the copy begins again at the newest archive.
        let saved: Option<Cursor> = files::read_json(&cursor_path(machine, place)).ok().flatten();
        Self {
            machine,
            keys,
            place,
            store_id,
            source: Source::new(machine, store_id),
            cursor: saved.filter(|cursor| cursor.place == place.identity() && cursor.store_id == store_id),
            run: None,
            run_started: Instant::now(),
            recorded: None,
            archive_bytes: 0,
        }
    }

    /// The time up to which the place has all changes; `None` until the copy has begun.
    pub fn until(&self) -> Option<Timestamp> {
        self.cursor.as_ref().map(|cursor| cursor.until)
    }

    /// `base` is the newest archive in the place. `read_store` is [`StoreView::read`]; without a store, changes are still copied.
    pub async fn round(
        &mut self,
        base: Option<Base>,
        read_store: impl AsyncFnOnce(RangeInclusive<i64>) -> Option<StoreView>,
    ) -> Result<Round> {
        let base = base.filter(|base| base.store_id == self.store_id);
        self.archive_bytes = base.map_or(self.archive_bytes, |base| base.bytes);
        if self.cursor.as_ref().is_some_and(|cursor| cursor.has_file) && self.place.is_missing().await? {
            tracing::warn!(place = self.place.label, "the journal's backup is gone; copying it again");
            self.cursor = None;
            self.run = None;
            self.source = Source::new(self.machine, self.store_id);
        }
        if self.cursor.is_none() {
            let Some(base) = base else { return Ok(Round::NeedsArchive(0)) };
            self.cursor = self.begin(&base).await?;
        }
        let Some(mut cursor) = self.cursor.clone() else { return Ok(Round::Done) };

        let news = self.source.read(cursor.seen, FILE_BYTES).await?;
        if let Some(gap_end) = news.gap_end {
            if base.is_none_or(|base| base.revision < gap_end) {
                return Ok(Round::NeedsArchive(gap_end));
            }
            self.end_run().await;
            cursor.shipped = gap_end;
        }
        if let Some((revision, time)) = news.end {
            cursor.seen = revision;
            cursor.until = cursor.until.max(time);
            self.recorded = Some(time);
        }

        // After the journal was read, so that the file with a revision has the shared state of that revision.
        let store = read_store(cursor.shared + 1..=cursor.seen).await;
        // The minimum forgets the time of a clock that was ahead.
        if let Some(store) = &store {
            cursor.until = if self.has_all(store, cursor.seen) { store.time } else { cursor.until.min(store.time) };
        }

        let batch = Batch {
            store_id: self.store_id,
            first_revision: cursor.shipped + 1,
            last_revision: cursor.seen,
            until: cursor.until,
            shared_changed: store
                .as_ref()
                .filter(|store| store.revision >= cursor.seen)
                .map(|store| store.shared_changed),
            shared: store.and_then(|store| store.shared),
            blocks: news.blocks,
        };
        let is_worth_a_file = !batch.blocks.is_empty() || batch.shared.is_some() || !cursor.has_file;
        if is_worth_a_file && cursor.seen > cursor.shipped {
            self.ship(batch, cursor).await?;
        } else {
            self.cursor = Some(cursor);
        }

        if self.run_started.elapsed() >= RUN_MAX {
            self.end_run().await;
        }
        Ok(if news.has_more { Round::More } else { Round::Done })
    }

    /// Whether the store has no change behind `revision`. A write without an author is rare, and a working journal has it soon.
    fn has_all(&self, store: &StoreView, revision: i64) -> bool {
        let is_recording = self.recorded.is_some_and(|time| store.time.duration_since(time) < JOURNAL_SILENCE_MAX);
        store.revision == revision || (is_recording && store.attributed <= revision)
    }

    /// `None` while the journal is empty. A young one is copied whole: a manual archive, as after a restore, may precede `base`.
    async fn begin(&self, base: &Base) -> Result<Option<Cursor>> {
        let Some(span) = self.source.span().await? else { return Ok(None) };
        let is_young = base.taken.duration_since(span.earliest) <= self.machine.config.backup.interval;
        let revision = if is_young { base.revision.min(span.first_revision - 1) } else { base.revision };

        Ok(Some(Cursor {
            place: self.place.identity(),
            store_id: self.store_id,
            shipped: revision,
            seen: revision,
            until: if revision < base.revision { span.earliest.min(base.taken) } else { base.taken },
            shared: revision,
            has_file: false,
        }))
    }

    /// Writes the batch, and only then moves the cursor.
    async fn ship(&mut self, batch: Batch, mut cursor: Cursor) -> Result<()> {
        self.write(&batch).await?;
        cursor.shipped = batch.last_revision;
        cursor.shared = batch.shared.as_ref().map_or(cursor.shared, |shared| shared.revision);
        cursor.has_file = true;
        self.cursor = Some(cursor);

        // A file with a shared state is part of no run. A restart would replace it by one with a later state.
        let run_bytes = self.run.as_ref().map_or(0, |(run, _)| run.block_bytes());
        if batch.shared.is_some() || run_bytes + batch.block_bytes() > FILE_BYTES {
            self.end_run().await;
        }
        if batch.shared.is_some() {
            return Ok(());
        }

        match &mut self.run {
            Some((run, parts)) => {
                run.last_revision = batch.last_revision;
                run.until = batch.until;
                run.shared_changed = batch.shared_changed;
                run.blocks.extend(batch.blocks);
                *parts += 1;
            }
            None => self.run = Some((batch, 1)),
        }
        Ok(())
    }

    /// A failure loses nothing: the run's parts stay, and an older cursor repeats some revisions.
    pub(super) async fn end_run(&mut self) {
        self.run_started = Instant::now();
        if let Some((run, 2..)) = self.run.take()
            && let Err(error) = self.write(&run).await
        {
            tracing::warn!(error = format!("{error:#}"), "failed to merge files of the journal's backup");
        }

        if let Some(cursor) = &self.cursor
            && let Err(error) = files::write_json(&cursor_path(self.machine, self.place), cursor)
        {
            tracing::warn!(error = format!("{error:#}"), "failed to save the position of the journal's backup");
        }
    }

    async fn write(&self, batch: &Batch) -> Result<()> {
        let (name, content) = batch.pack(self.machine, &self.keys.sealing_key).await?;
        self.place.put(&name, content, self.archive_bytes).await
    }
}

fn cursor_path(machine: &Machine, place: &Place) -> PathBuf {
    let kind = if place.is_bucket() { "bucket" } else { "directory" };
    machine.master_dir().join(format!("backup-journal-{kind}.json"))
}
