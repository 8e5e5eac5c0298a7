//! Reading a journal: its indexes in either direction, single values, and whole blocks.

use crate::catalog::Catalog;
use crate::segment::{Location, SegmentFile};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use xebec_journal_core::documents::Unreadable;
use xebec_journal_core::{Block, Bounds, Coverage, Entry, Gap, GapCause, Record, Span, Values};

/// The order of a scan, by revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Rising.
    OldestFirst,
    /// Falling.
    NewestFirst,
}

impl Direction {
    fn arrange<T>(self, mut rising: Vec<T>) -> Vec<T> {
        if self == Self::NewestFirst {
            rising.reverse();
        }
        rising
    }
}

/// A block in an open segment.
struct Place {
    segment: i64,
    file: Arc<SegmentFile>,
    location: Location,
}

/// A journal as it was when the reader was made. What cannot be read is skipped and becomes a gap, so ask for the
/// [coverage](Self::coverage) after reading. A clone is cheap, and starts without what this one has found.
pub struct Reader {
    catalog: Arc<Catalog>,
    found: Mutex<Vec<Gap>>,
    last_file: Mutex<Option<(i64, Arc<SegmentFile>)>>,
    last_block: Mutex<Option<(Span, Vec<Record>)>>,
}

impl Clone for Reader {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.catalog))
    }
}

impl Reader {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Self {
        Self { catalog, found: Mutex::default(), last_file: Mutex::default(), last_block: Mutex::default() }
    }

    /// The ID of the store whose history this is.
    pub fn cluster_id(&self) -> u64 {
        self.catalog.cluster_id
    }

    /// The last revision; 0 if the journal is empty. It does not touch the disk.
    pub fn last_revision(&self) -> i64 {
        self.catalog.last_revision()
    }

    /// The revisions and the gaps, with the damage that this reader has found. It does not touch the disk.
    pub fn coverage(&self) -> Coverage {
        let mut coverage = self.catalog.coverage();
        coverage.gaps.extend(self.found.lock().iter().cloned());
        coverage.gaps.sort_by_key(|gap| gap.first_revision);
        coverage
    }

    /// The changes within `bounds`. It reads no values, and holds one block's index at a time.
    pub fn scan(&self, bounds: Bounds, direction: Direction) -> impl Iterator<Item = Entry> + '_ {
        let entries = self.places(bounds, direction).flat_map(move |place| {
            let entries = self.sound(&place, place.file.entries(&place.location));
            direction.arrange(entries.unwrap_or_default())
        });
        entries.filter(move |entry| bounds.contains(entry)).map(|mut entry| {
            // The writer may not have erased them yet.
            entry.is_purged |= self.catalog.purges.erases(&entry);
            entry
        })
    }

    /// The revision that the store had at `time`: the one before the first change that is later.
    pub fn revision_at(&self, time: Timestamp) -> i64 {
        let since = time.checked_add(SignedDuration::from_nanos(1)).unwrap_or(Timestamp::MAX);
        let mut later = self.scan(Bounds { since: Some(since), ..Bounds::default() }, Direction::OldestFirst);
        later.next().map_or_else(|| self.last_revision(), |entry| entry.revision - 1)
    }

    /// The values of a change. The last block stays decoded, so it is cheapest to ask in the order of revisions.
    pub fn values(&self, entry: &Entry) -> Result<Values, Unreadable> {
        if entry.is_purged || self.catalog.purges.erases(entry) {
            return Err(Unreadable::Purged);
        }

        let bounds = Bounds::revisions(entry.revision, entry.revision);
        let mut last_block = self.last_block.lock();
        if !last_block.as_ref().is_some_and(|(span, _)| bounds.touches(span)) {
            *last_block = self.places(bounds, Direction::OldestFirst).next().and_then(|place| {
                let records = place.file.block(&place.location).map(|block| block?.records().ok());
                Some((place.location.header.span, self.sound(&place, records)?))
            });
        }

        let (_, records) = last_block.as_ref().ok_or(Unreadable::Lost)?;
        let start = records.partition_point(|record| record.entry.revision < entry.revision);
        let mut of_revision = records[start..].iter().take_while(|record| record.entry.revision == entry.revision);
        match of_revision.find(|record| record.entry.key == entry.key) {
            Some(record) if record.entry.is_purged => Err(Unreadable::Purged),
            Some(record) => Ok(record.values.clone()),
            None => Err(Unreadable::Lost),
        }
    }

    /// The sound blocks from revision `first` to `last`, cut to those and without purged values. They end before
    /// `bytes_max` is exceeded, but the first is returned whatever its size. They need not be contiguous.
    pub fn blocks(&self, first: i64, last: i64, bytes_max: usize) -> Vec<Block> {
        let prepare = |block: Block| block.slice(&(first..=last)).ok()??.purged(&self.catalog.purges).ok();
        let mut blocks = Vec::new();
        let mut bytes = 0;
        if first > last {
            return blocks;
        }

        for place in self.places(Bounds::revisions(first, last), Direction::OldestFirst) {
            let read = place.file.block(&place.location).map(|block| block.and_then(prepare));
            let Some(block) = self.sound(&place, read) else { continue };

            bytes += block.bytes().len();
            if bytes > bytes_max && !blocks.is_empty() {
                break;
            }
            blocks.push(block);
        }
        blocks
    }

    /// The blocks that touch `bounds`. A segment is opened when its turn comes.
    fn places(&self, bounds: Bounds, direction: Direction) -> impl Iterator<Item = Place> + '_ {
        let segments = self.catalog.segments.iter();
        let touched = segments.filter(|(_, segment)| segment.runs.iter().any(|run| bounds.touches(run))).collect();

        direction.arrange(touched).into_iter().flat_map(move |(name, segment)| {
            let Some(file) = self.open(*name) else { return Vec::new() };
            let is_wanted = |location: &&Location| {
                let header = &location.header;
                bounds.touches(&header.span) && segment.has(&header.span) && header.cluster_id == self.cluster_id()
            };
            let place = |location: &Location| Place { segment: *name, file: Arc::clone(&file), location: *location };
            direction.arrange(file.locations.iter().filter(is_wanted).map(place).collect())
        })
    }

    /// Opens a segment, and reports what it lacks of what the catalog says it has.
    fn open(&self, name: i64) -> Option<Arc<SegmentFile>> {
        let mut last_file = self.last_file.lock();
        if let Some((_, file)) = last_file.as_ref().filter(|(last, _)| *last == name) {
            return Some(Arc::clone(file));
        }

        let opened = SegmentFile::open(&self.catalog.path(name));
        let cause = match &opened {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                GapCause::Missing { segment: self.catalog.name(name) }
            }
            _ => self.catalog.damaged(name),
        };
        let locations = opened.as_ref().map_or(&[][..], |file| &file.locations);
        for run in &self.catalog.segments[&name].runs {
            if let Some(lost) = lost_part(run, locations) {
                self.report(name, Gap::of(&lost, cause.clone()));
            }
        }

        let file = Arc::new(opened.ok()?);
        *last_file = Some((name, Arc::clone(&file)));
        Some(file)
    }

    /// What was read of a block, or else a gap.
    fn sound<T>(&self, place: &Place, read: io::Result<Option<T>>) -> Option<T> {
        let read = read.ok().flatten();
        if read.is_none() {
            self.report(place.segment, Gap::of(&place.location.header.span, self.catalog.damaged(place.segment)));
        }
        read
    }

    fn report(&self, name: i64, gap: Gap) {
        self.catalog.segments[&name].is_suspect.store(true, Ordering::Relaxed);

        // One gap for each segment, so that their number is bounded.
        let mut found = self.found.lock();
        match found.iter_mut().find(|known| known.cause == gap.cause) {
            Some(known) => {
                known.first_revision = known.first_revision.min(gap.first_revision);
                known.last_revision = known.last_revision.max(gap.last_revision);
                known.since = known.since.min(gap.since);
                known.until = known.until.max(gap.until);
            }
            None => found.push(gap),
        }
    }
}

/// The rest of `run`, from its first revision that none of `locations` has.
fn lost_part(run: &Span, locations: &[Location]) -> Option<Span> {
    let mut next = run.first_revision;
    for span in locations.iter().map(|location| &location.header.span) {
        if (span.first_revision..=span.last_revision).contains(&next) {
            next = span.last_revision + 1;
        }
    }
    (next <= run.last_revision).then_some(Span { first_revision: next, ..*run })
}
