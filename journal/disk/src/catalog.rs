//! What is known of a directory's segments. It is a few words for each, so that memory does not grow with the blocks.

use crate::error::{Error, at};
use crate::segment::{Name, SegmentFile, Tail};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::{fs, io};
use xebec_journal_core::{Coverage, Gap, GapCause, Purges, Span};

/// How much of a segment is read when it is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Headers,
    Everything,
}

/// The summary of one segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub predecessor: Option<i64>,
    /// The ranges that its sound blocks cover. There are several only if it is damaged.
    pub runs: Vec<Span>,
    pub tail: Tail,
    pub bytes: u64,
    pub modified: Timestamp,
    pub check: Check,
    /// Set by a reader that found damage, for the writer to check the segment.
    pub is_suspect: Arc<AtomicBool>,
}

impl Segment {
    /// A segment that is being created.
    pub fn empty(predecessor: Option<i64>, bytes: u64, modified: Timestamp) -> Self {
        let (runs, is_suspect) = (Vec::new(), Arc::default());
        Self { predecessor, runs, tail: Tail::Nothing, bytes, modified, check: Check::Everything, is_suspect }
    }

    pub fn push(&mut self, span: &Span) {
        match self.runs.last_mut() {
            Some(run) if run.is_followed_by(span) => run.extend(span),
            _ => self.runs.push(*span),
        }
    }

    /// Whether all of `span` is in sound blocks.
    pub fn has(&self, span: &Span) -> bool {
        self.runs.iter().any(|run| run.first_revision <= span.first_revision && span.last_revision <= run.last_revision)
    }

    /// The time by which it expires.
    pub fn latest(&self) -> Timestamp {
        self.runs.iter().map(|run| run.latest).max().unwrap_or(self.modified)
    }
}

/// The segments of one store's history.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    pub dir: PathBuf,
    pub cluster_id: u64,
    /// By the revision in their names.
    pub segments: BTreeMap<i64, Segment>,
    pub purges: Purges,
}

impl Catalog {
    pub fn new(dir: &Path, cluster_id: u64) -> Self {
        Self { dir: dir.to_owned(), cluster_id, segments: BTreeMap::new(), purges: Purges::default() }
    }

    pub fn name(&self, first_revision: i64) -> String {
        Name { cluster_id: self.cluster_id, first_revision }.to_string()
    }

    pub fn path(&self, first_revision: i64) -> PathBuf {
        self.dir.join(self.name(first_revision))
    }

    /// Reads a segment's file, or forgets the segment if the file is gone. The next segment must be loaded first.
    pub fn load(&mut self, first_revision: i64, check: Check) -> Result<(), Error> {
        let path = self.path(first_revision);
        match SegmentFile::open(&path).and_then(|file| self.summarize(first_revision, &file, check)) {
            Ok(segment) => self.segments.insert(first_revision, segment),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.segments.remove(&first_revision),
            Err(error) => return Err(at(&path)(error)),
        };
        Ok(())
    }

    fn summarize(&mut self, first_revision: i64, file: &SegmentFile, check: Check) -> io::Result<Segment> {
        let mut segment = Segment::empty(file.predecessor, file.metadata.len(), modified(&file.metadata));
        segment.tail = file.tail;
        segment.check = check;

        let own = self.revisions_of(first_revision);
        for location in &file.locations {
            let header = &location.header;
            let is_in_place = own.contains(&header.span.first_revision) && own.contains(&header.span.last_revision);
            if header.cluster_id != self.cluster_id || !is_in_place {
                continue;
            }

            if header.has_purge {
                let Some(entries) = file.entries(location)? else { continue };
                for entry in &entries {
                    self.purges.note(entry);
                }
            }
            if check == Check::Headers || file.block(location)?.is_some() {
                segment.push(&header.span);
            }
        }
        Ok(segment)
    }

    /// The revisions that the segment of this name may have.
    fn revisions_of(&self, first_revision: i64) -> RangeInclusive<i64> {
        let next = self.segments.range(first_revision..).map(|(next, _)| *next).find(|next| *next > first_revision);
        first_revision..=next.map_or(i64::MAX, |next| next - 1)
    }

    pub fn runs(&self) -> impl DoubleEndedIterator<Item = &Span> {
        self.segments.values().flat_map(|segment| &segment.runs)
    }

    pub fn last_revision(&self) -> i64 {
        self.runs().next_back().map_or(0, |run| run.last_revision)
    }

    pub fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    /// The revisions that no sound block has, divided where a segment's name begins.
    pub fn uncovered(&self) -> Vec<RangeInclusive<i64>> {
        let mut ranges = Vec::new();
        let mut next = 1;
        for (first_revision, segment) in &self.segments {
            ranges.push(next..=first_revision - 1);
            next = *first_revision;
            for run in &segment.runs {
                ranges.push(next..=run.first_revision - 1);
                next = run.last_revision + 1;
            }
        }

        ranges.push(next..=i64::MAX);
        ranges.retain(|range| !range.is_empty());
        ranges
    }

    pub fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        for run in self.runs() {
            let first_missing = coverage.last_revision() + 1;
            coverage.push(run, || self.cause(first_missing, run.first_revision));
        }

        // Damage at the very beginning lies between no two runs.
        if let (Some(span), Some(oldest)) = (coverage.span, self.segments.keys().next())
            && *oldest < span.first_revision
        {
            let cause = self.damaged(*oldest);
            let last_revision = span.first_revision - 1;
            let gap = Gap { first_revision: *oldest, last_revision, since: None, until: span.earliest, cause };
            coverage.gaps.insert(0, gap);
        }
        coverage
    }

    pub fn damaged(&self, first_revision: i64) -> GapCause {
        GapCause::Damaged { segment: self.name(first_revision) }
    }

    /// Why the revisions from `first` until before `end` are lacking.
    fn cause(&self, first: i64, end: i64) -> GapCause {
        // A segment's name is the first revision that was written to it.
        if let Some((inside, _)) = self.segments.range(first..end).next() {
            return self.damaged(*inside);
        }
        let Some((before, previous)) = self.segments.range(..first).next_back() else { return GapCause::NotRecorded };

        // A segment is written without a gap.
        let Some(next) = self.segments.get(&end) else { return self.damaged(*before) };
        match next.predecessor {
            Some(lost) if !self.segments.contains_key(&lost) => GapCause::Missing { segment: self.name(lost) },
            Some(shortened) => self.damaged(shortened),
            None if previous.tail == Tail::Damaged => self.damaged(*before),
            None => GapCause::NotRecorded,
        }
    }
}

pub(crate) fn modified(metadata: &fs::Metadata) -> Timestamp {
    metadata.modified().ok().and_then(|time| time.try_into().ok()).unwrap_or_default()
}

/// The names of a directory's files.
pub(crate) fn file_names(dir: &Path) -> Result<Vec<String>, Error> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    fs::read_dir(dir).and_then(|entries| entries.map(name).collect()).map_err(at(dir))
}

/// The revisions in the names of one store's segments, newest first.
pub(crate) fn list(dir: &Path, cluster_id: u64) -> Result<Vec<i64>, Error> {
    let names = file_names(dir)?.into_iter().filter_map(|name| Name::parse(&name));
    let mut revisions: Vec<i64> =
        names.filter(|name| name.cluster_id == cluster_id).map(|name| name.first_revision).collect();
    revisions.sort_unstable_by(|one, other| other.cmp(one));
    Ok(revisions)
}
