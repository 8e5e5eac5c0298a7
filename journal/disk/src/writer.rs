//! The one writer of a journal's directory.
//!
//! New blocks are appended to the newest segment. Every other change writes a whole file and renames it: a fill of a gap, a
//! repair, a purge. After a start or a failed write it begins a new segment, so that nothing is appended behind doubtful bytes.
//!
//! Appends are synced only by [`Writer::maintain`]: the store still has what a power loss takes.
//!
//! Segments of another store, as from before a restore, are former history. No reader sees them here; they expire first, and
//! purges reach them too.

use crate::catalog::{self, Catalog, Check, Segment};
use crate::error::{Error, at};
use crate::reader::Reader;
use crate::retention::{Limits, Space};
use crate::segment::{self, EXTENSION, HEADER_BYTES, MODE, Name, SegmentFile, Tail};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use xebec_journal_core::{Block, Purges, Span};
use xebec_machine::files::write_atomically;

/// A segment ends at this size, in bytes, or at an eighth of the journal's limit if that is less.
const SEGMENT_BYTES: u64 = 8 << 20;
/// A segment ends at this age. Changes outlive the retention by as much.
const SEGMENT_AGE: SignedDuration = SignedDuration::from_hours(1);
/// A start verifies the newest segments up to this size, in bytes. Older ones follow one by one, so that a restart does not
/// saturate a disk that the store shares.
const VERIFIED_AT_START_BYTES: u64 = 64 << 20;
/// The extension of segments whose store has gone back to an earlier revision.
const FORMER: &str = "former";

/// Appends to a journal, fills its gaps, and keeps it within its limits.
pub struct Writer {
    catalog: Arc<Catalog>,
    limits: Limits,
    /// The directory, which is locked while it is open.
    dir: File,
    /// The newest segment, while it takes appends.
    active: Option<File>,
    /// The purges whose values are gone from all files.
    erased: Purges,
}

impl Writer {
    /// Opens or creates the history of the store `cluster_id`, and cuts off what an interrupted write has left.
    pub fn open(dir: &Path, cluster_id: u64, limits: Limits) -> Result<Self, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(at(dir))?;
        let lock = File::open(dir).map_err(at(dir))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::Locked(dir.to_owned()),
            TryLockError::Error(error) => at(dir)(error),
        })?;

        // An interrupted rewrite may hold values that a purge must not miss.
        for name in catalog::file_names(dir)?.iter().filter(|name| is_temporary(name)) {
            remove(&dir.join(name))?;
        }

        let mut catalog = Catalog::new(dir, cluster_id);
        let mut check = Check::Everything;
        for name in catalog::list(dir, cluster_id)? {
            catalog.load(name, check)?;
            if check == Check::Everything && catalog.bytes() > VERIFIED_AT_START_BYTES {
                check = Check::Headers;
            }
        }
        cut_torn_tail(&mut catalog)?;

        Ok(Self { catalog: Arc::new(catalog), limits, dir: lock, active: None, erased: Purges::default() })
    }

    /// The journal as it is now.
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.catalog))
    }

    /// The last revision; 0 if the journal is empty.
    pub fn last_revision(&self) -> i64 {
        self.catalog.last_revision()
    }

    /// The size of this store's segments.
    pub fn bytes(&self) -> u64 {
        self.catalog.bytes()
    }

    /// Adds a block of new revisions. If it does not follow the last one, the revisions between are a gap. Revisions that the
    /// journal has already are skipped, so a failed call can be repeated.
    pub fn append(&mut self, block: &Block) -> Result<(), Error> {
        let span = block.header().span;
        let newest = self.catalog.segments.last_key_value();
        if span.first_revision <= self.last_revision().max(newest.map_or(0, |(name, _)| *name)) {
            return self.insert(std::slice::from_ref(block));
        }

        let continued = newest.filter(|(_, segment)| segment.runs.last().is_some_and(|run| run.is_followed_by(&span)));
        let has_room = continued.is_some_and(|(_, segment)| self.has_room(segment.bytes, &segment.runs[0], &span));
        let predecessor = continued.map(|(name, _)| *name);
        self.admit(std::slice::from_ref(block))?;

        if !has_room || self.active.is_none() {
            return self.begin_segment(predecessor, block);
        }

        // Taken, so that a failed write ends the segment.
        let mut file = self.active.take().expect("it was just checked");
        let catalog = Arc::make_mut(&mut self.catalog);
        let mut newest = catalog.segments.last_entry().expect("the block continues it");
        file.write_all(block.bytes()).map_err(at(&catalog.dir))?;

        newest.get_mut().push(&span);
        newest.get_mut().bytes += block.bytes().len() as u64;
        self.active = Some(file);
        Ok(())
    }

    fn has_room(&self, bytes: u64, first: &Span, next: &Span) -> bool {
        bytes < SEGMENT_BYTES.min(self.limits.bytes_max / 8) && next.latest.duration_since(first.earliest) < SEGMENT_AGE
    }

    /// Checks that blocks may be written, and notes their purges.
    fn admit(&mut self, blocks: &[Block]) -> Result<(), Error> {
        for block in blocks {
            if block.header().cluster_id != self.catalog.cluster_id {
                return Err(Error::OtherCluster(block.header().cluster_id));
            }
            if block.header().has_purge {
                for entry in block.entries()? {
                    Arc::make_mut(&mut self.catalog).purges.note(&entry);
                }
            }
        }

        let bytes: u64 = blocks.iter().map(|block| block.bytes().len() as u64).sum();
        let free_bytes = Space::of(&self.catalog.dir)?.free_bytes;
        if free_bytes.saturating_sub(bytes) < self.limits.reserve_bytes {
            return Err(Error::NoSpace { free_bytes, reserve_bytes: self.limits.reserve_bytes });
        }
        Ok(())
    }

    fn begin_segment(&mut self, predecessor: Option<i64>, block: &Block) -> Result<(), Error> {
        self.close_segment()?;
        let span = block.header().span;
        let path = self.catalog.path(span.first_revision);
        let contents = [segment::header(predecessor).as_slice(), block.bytes()].concat();

        let mut file = File::options().append(true).create_new(true).mode(MODE).open(&path).map_err(at(&path))?;
        if let Err(error) = file.write_all(&contents).and_then(|()| self.dir.sync_all()) {
            remove(&path)?;
            return Err(at(&path)(error));
        }

        let mut segment = Segment::empty(predecessor, contents.len() as u64, span.latest);
        segment.push(&span);
        Arc::make_mut(&mut self.catalog).segments.insert(span.first_revision, segment);
        self.active = Some(file);
        Ok(())
    }

    fn close_segment(&mut self) -> Result<(), Error> {
        self.active.take().map_or(Ok(()), |file| file.sync_data()).map_err(at(&self.catalog.dir))
    }

    /// Adds the revisions of `blocks` that the journal lacks, wherever they belong, without the values that it knows to be
    /// purged. The blocks are in the order of their revisions, as [`Reader::blocks`] returns them.
    pub fn insert(&mut self, blocks: &[Block]) -> Result<(), Error> {
        self.admit(blocks)?;

        for range in self.catalog.uncovered() {
            let mut lacking: Vec<Block> = Vec::new();
            for block in blocks {
                let after = lacking.last().map_or(0, |last| last.header().span.last_revision);
                if let Some(part) = block.slice(&(*range.start().max(&(after + 1))..=*range.end()))? {
                    // Its checksums alone do not show that it can be decoded.
                    part.records()?;
                    lacking.push(part.purged(&self.catalog.purges)?);
                }
            }

            let mut rest = &lacking[..];
            while !rest.is_empty() {
                let (run, later) = rest.split_at(self.segment_length(rest));
                self.write_run(run)?;
                rest = later;
            }
        }
        Ok(())
    }

    /// How many of `blocks`, which are not empty, make one segment.
    fn segment_length(&self, blocks: &[Block]) -> usize {
        let first = &blocks[0].header().span;
        let mut bytes = 0;
        let fits = |pair: &&[Block]| {
            bytes += pair[0].bytes().len() as u64;
            let next = &pair[1].header().span;
            pair[0].header().span.is_followed_by(next) && self.has_room(bytes, first, next)
        };
        1 + blocks.windows(2).take_while(fits).count()
    }

    /// Writes contiguous blocks that the journal lacks: into the damaged segment in whose midst they belong, or else as a new one.
    fn write_run(&mut self, run: &[Block]) -> Result<(), Error> {
        self.close_segment()?;
        let span = run[0].header().span;
        let mut name = span.first_revision;
        let mut predecessor = None;
        let mut blocks = run.to_vec();

        if let Some((host, segment)) = self.catalog.segments.range(..=name).next_back() {
            let last = segment.runs.last();
            if *host == name || last.is_some_and(|last| last.first_revision > name) {
                name = *host;
                predecessor = segment.predecessor;
                blocks.extend(self.blocks_of(name)?);
                blocks.sort_by_key(|block| block.header().span.first_revision);
            } else if last.is_some_and(|last| last.is_followed_by(&span)) {
                predecessor = Some(*host);
            }
        }

        write_segment(&self.catalog.path(name), predecessor, &blocks)?;
        Arc::make_mut(&mut self.catalog).load(name, Check::Everything)
    }

    /// The blocks of a segment that the catalog knows, and that are still sound.
    fn blocks_of(&self, name: i64) -> Result<Vec<Block>, Error> {
        let path = self.catalog.path(name);
        let mut blocks = match SegmentFile::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            opened => opened.and_then(|file| file.sound_blocks()).map_err(at(&path))?,
        };
        blocks.retain(|block| self.catalog.segments[&name].has(&block.header().span));
        Ok(blocks)
    }

    /// Deletes what has expired, erases purged values, checks the segments that are gone, those in which readers found damage and
    /// one more that is not verified yet, and syncs. Call it about every 30 s, and after [`Error::NoSpace`].
    ///
    /// # Errors
    /// The first failure; the other steps are tried all the same.
    pub fn maintain(&mut self, now: Timestamp) -> Result<(), Error> {
        let results = [self.expire(now), self.erase_purged(), self.verify(), self.sync()];
        results.into_iter().collect()
    }

    /// Makes all appended blocks durable.
    pub fn sync(&mut self) -> Result<(), Error> {
        let Some(file) = self.active.take() else { return Ok(()) };
        file.sync_data().map_err(at(&self.catalog.dir))?;
        self.active = Some(file);
        Ok(())
    }

    fn verify(&mut self) -> Result<(), Error> {
        let segments = || self.catalog.segments.iter().rev();
        let present: BTreeSet<i64> = catalog::list(&self.catalog.dir, self.catalog.cluster_id)?.into_iter().collect();
        let suspects =
            segments().filter(|(name, segment)| !present.contains(*name) || segment.is_suspect.load(Ordering::Relaxed));
        let unverified = segments().find(|(_, segment)| segment.check == Check::Headers);
        let names: Vec<i64> = suspects.chain(unverified).map(|(name, _)| *name).collect();

        for name in names {
            if self.catalog.segments.keys().next_back() == Some(&name) {
                self.close_segment()?;
            }
            Arc::make_mut(&mut self.catalog).load(name, Check::Everything)?;
        }
        Ok(())
    }

    /// The newest segment always stays: it has the revision at which recording continues.
    fn expire(&mut self, now: Timestamp) -> Result<(), Error> {
        let former = self.former_files()?;
        let mut bytes = self.catalog.bytes() + former.values().sum::<u64>();
        let mut free_bytes = Space::of(&self.catalog.dir)?.free_bytes;
        let limits = self.limits;
        let mut expires = |latest: Timestamp, size: u64| {
            let expires = limits.expires(latest, now, bytes, free_bytes);
            if expires {
                bytes -= size;
                free_bytes = free_bytes.saturating_add(size);
            }
            expires
        };

        for ((modified, path), size) in &former {
            if expires(*modified, *size) {
                remove(path)?;
            }
        }

        while self.catalog.segments.len() > 1
            && let Some((&name, oldest)) = self.catalog.segments.first_key_value()
            && expires(oldest.latest(), oldest.bytes)
        {
            remove(&self.catalog.path(name))?;
            Arc::make_mut(&mut self.catalog).segments.remove(&name);
        }
        Ok(())
    }

    /// The sizes of the segments of former histories, oldest first.
    fn former_files(&self) -> Result<BTreeMap<(Timestamp, PathBuf), u64>, Error> {
        let is_former = |name: &String| match name.strip_suffix(FORMER) {
            Some(stem) => Name::parse(&format!("{stem}{EXTENSION}")).is_some(),
            None => Name::parse(name).is_some_and(|name| name.cluster_id != self.catalog.cluster_id),
        };

        let mut files = BTreeMap::new();
        for name in catalog::file_names(&self.catalog.dir)?.into_iter().filter(is_former) {
            let path = self.catalog.dir.join(name);
            let metadata = fs::metadata(&path).map_err(at(&path))?;
            files.insert((catalog::modified(&metadata), path), metadata.len());
        }
        Ok(files)
    }

    /// Rewrites the files that still hold purged values. It returns at once if no purge was added since its last success;
    /// otherwise it reads every index. Readers hide such values from the moment that the purge is added.
    pub fn erase_purged(&mut self) -> Result<(), Error> {
        let purges = self.catalog.purges.clone();
        if purges == self.erased {
            return Ok(());
        }
        self.close_segment()?;

        for name in catalog::list(&self.catalog.dir, self.catalog.cluster_id)? {
            if erase(&self.catalog.path(name), &purges)? {
                Arc::make_mut(&mut self.catalog).load(name, Check::Everything)?;
            }
        }
        for (_, path) in self.former_files()?.keys() {
            erase(path, &purges.at_all_revisions())?;
        }

        self.erased = purges;
        Ok(())
    }

    /// Makes everything former history, and starts an empty one. For a store that is at an earlier revision than the
    /// journal, under the same cluster ID, as etcd is after a restore.
    pub fn start_over(&mut self) -> Result<(), Error> {
        self.erase_purged()?;
        self.close_segment()?;

        // The newest goes last: after an interruption the journal is still ahead of the store, and this is called again.
        while let Some(&name) = self.catalog.segments.keys().next() {
            let path = self.catalog.path(name);
            match fs::rename(&path, path.with_extension(FORMER)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(&path)(error)),
                _ => Arc::make_mut(&mut self.catalog).segments.remove(&name),
            };
        }

        Arc::make_mut(&mut self.catalog).purges = Purges::default();
        self.erased = Purges::default();
        self.dir.sync_all().map_err(at(&self.catalog.dir))
    }
}

/// Whether a file is what `write_atomically` leaves of a segment when it is interrupted.
fn is_temporary(name: &str) -> bool {
    name.ends_with(".new") && [EXTENSION, FORMER].iter().any(|extension| name.contains(&format!(".{extension}.")))
}

/// Only the newest segment can be torn by an interrupted append. In any other the same would be damage.
fn cut_torn_tail(catalog: &mut Catalog) -> Result<(), Error> {
    let Some((&name, segment)) = catalog.segments.last_key_value() else { return Ok(()) };
    let path = catalog.path(name);
    let length = match segment.tail {
        Tail::Torn(length) => length,
        Tail::Nothing if segment.bytes <= HEADER_BYTES => 0,
        Tail::Nothing | Tail::Damaged => return Ok(()),
    };

    tracing::info!(segment = %path.display(), length, "cutting off an incomplete block at the end of the journal");
    if length <= HEADER_BYTES {
        remove(&path)?;
    } else {
        File::options().write(true).open(&path).and_then(|file| file.set_len(length)).map_err(at(&path))?;
    }
    catalog.load(name, Check::Everything)
}

/// Rewrites a segment without the purged values, and returns whether it had to. Bytes that cannot be decoded may hold such
/// values too, and are dropped.
fn erase(path: &Path, purges: &Purges) -> Result<bool, Error> {
    let file = SegmentFile::open(path).map_err(at(path))?;
    let mut is_clean = file.tail == Tail::Nothing;
    for location in &file.locations {
        let entries = file.entries(location).map_err(at(path))?;
        is_clean &= entries.is_some_and(|entries| !entries.iter().any(|entry| purges.erases(entry)));
    }
    if is_clean {
        return Ok(false);
    }

    let sound = file.sound_blocks().map_err(at(path))?;
    let blocks: Vec<Block> = sound.into_iter().filter_map(|block| block.purged(purges).ok()).collect();
    write_segment(path, file.predecessor, &blocks)?;
    Ok(true)
}

fn write_segment(path: &Path, predecessor: Option<i64>, blocks: &[Block]) -> Result<(), Error> {
    let mut contents = segment::header(predecessor);
    for block in blocks {
        contents.extend_from_slice(block.bytes());
    }
    write_atomically(path, contents, MODE).map_err(at(path))
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(path)(error)),
        _ => Ok(()),
    }
}
