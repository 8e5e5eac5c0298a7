//! Which revisions a journal has, and its gaps.

use crate::Entry;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The first revision that a write can have: an empty store is at 1.
const FIRST_WRITE: i64 = 2;

/// A range of revisions, both included, with the times of its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Span {
    /// The first revision.
    pub first_revision: i64,
    /// The last revision.
    pub last_revision: i64,
    /// No change in it is earlier.
    pub earliest: Timestamp,
    /// No change in it is later.
    pub latest: Timestamp,
}

impl Span {
    /// Whether `next` begins right behind this one.
    pub fn is_followed_by(&self, next: &Self) -> bool {
        self.last_revision + 1 == next.first_revision
    }

    /// Extends it to the end of a later span.
    pub fn extend(&mut self, next: &Self) {
        self.last_revision = next.last_revision;
        self.earliest = self.earliest.min(next.earliest);
        self.latest = self.latest.max(next.latest);
    }
}

/// Limits of revision and time, all included. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The first revision.
    pub first_revision: Option<i64>,
    /// The last revision.
    pub last_revision: Option<i64>,
    /// The earliest time.
    pub since: Option<Timestamp>,
    /// The latest time.
    pub until: Option<Timestamp>,
}

impl Bounds {
    /// These revisions, at any time.
    pub fn revisions(first: i64, last: i64) -> Self {
        Self { first_revision: Some(first), last_revision: Some(last), ..Self::default() }
    }

    /// Whether a change of `span` may be within them.
    pub fn touches(&self, span: &Span) -> bool {
        self.first_revision.is_none_or(|first| first <= span.last_revision)
            && self.last_revision.is_none_or(|last| span.first_revision <= last)
            && self.since.is_none_or(|since| since <= span.latest)
            && self.until.is_none_or(|until| span.earliest <= until)
    }

    /// Whether a change is within them.
    pub fn contains(&self, &Entry { revision, time, .. }: &Entry) -> bool {
        self.touches(&Span { first_revision: revision, last_revision: revision, earliest: time, latest: time })
    }
}

/// Why a journal lacks some revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "camelCase")]
pub enum GapCause {
    /// They are older than the journal, or have expired.
    BeforeStart,
    /// The store compacted them before they were recorded.
    NotRecorded,
    /// A segment cannot be read.
    Damaged {
        /// Its file name.
        segment: String,
    },
    /// A segment's file is gone.
    Missing {
        /// Its file name.
        segment: String,
    },
    /// They are the newest, and recording has not reached them.
    Behind,
}

/// Revisions, both included, whose changes are unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gap {
    /// The first revision.
    pub first_revision: i64,
    /// The last revision.
    pub last_revision: i64,
    /// When it begins, if anything older is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// When it ends.
    pub until: Timestamp,
    /// Why.
    #[serde(flatten)]
    pub cause: GapCause,
}

impl Gap {
    /// The gap that the loss of `span` leaves.
    pub fn of(span: &Span, cause: GapCause) -> Self {
        let Span { first_revision, last_revision, earliest, latest } = *span;
        Self { first_revision, last_revision, since: Some(earliest), until: latest, cause }
    }

    fn span(&self) -> Span {
        let earliest = self.since.unwrap_or(Timestamp::MIN);
        Span { first_revision: self.first_revision, last_revision: self.last_revision, earliest, latest: self.until }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let until = self.until;
        match self.since {
            Some(since) => write!(formatter, "changes from {since:.0} to {until:.0} are unknown: ")?,
            None => write!(formatter, "changes before {until:.0} are unknown: ")?,
        }
        match &self.cause {
            GapCause::BeforeStart => write!(formatter, "the journal begins then"),
            GapCause::NotRecorded => write!(formatter, "they were not recorded"),
            GapCause::Damaged { segment } => write!(formatter, "the segment {segment} is damaged"),
            GapCause::Missing { segment } => write!(formatter, "the segment {segment} is missing"),
            GapCause::Behind => write!(formatter, "recording has fallen behind"),
        }
    }
}

/// The revisions that a journal has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Coverage {
    /// From its first revision to its last; `None` if it is empty.
    pub span: Option<Span>,
    /// What it lacks, oldest first. The time before its start is not among these.
    pub gaps: Vec<Gap>,
}

impl Coverage {
    /// Adds revisions that are later than all before. `cause` explains the gap before them, if there is one.
    pub fn push(&mut self, next: &Span, cause: impl FnOnce() -> GapCause) {
        let Some(span) = &mut self.span else {
            self.span = Some(*next);
            return;
        };

        if !span.is_followed_by(next) {
            self.gaps.push(Gap {
                first_revision: span.last_revision + 1,
                last_revision: next.first_revision - 1,
                since: Some(span.latest.min(next.earliest)),
                until: span.latest.max(next.earliest),
                cause: cause(),
            });
        }
        span.extend(next);
    }

    /// The last revision; 0 if the journal is empty.
    pub fn last_revision(&self) -> i64 {
        self.span.map_or(0, |span| span.last_revision)
    }

    /// The gap at the end, if the store is at `revision` `now`.
    pub fn behind(&self, revision: i64, now: Timestamp) -> Option<Gap> {
        (self.last_revision() < revision).then(|| Gap {
            first_revision: self.last_revision() + 1,
            last_revision: revision,
            since: self.span.map(|span| span.latest.min(now)),
            until: now,
            cause: GapCause::Behind,
        })
    }

    /// The gaps in which a change within `bounds` may lie. Bounds without a beginning begin where the journal does; others
    /// may reach before that, which is a gap too.
    pub fn touching(&self, bounds: &Bounds) -> Vec<Gap> {
        let has_beginning = bounds.since.is_some() || bounds.first_revision.is_some();
        let before_start =
            self.span.filter(|span| has_beginning && span.first_revision > FIRST_WRITE).map(|span| Gap {
                first_revision: FIRST_WRITE,
                last_revision: span.first_revision - 1,
                since: None,
                until: span.earliest,
                cause: GapCause::BeforeStart,
            });

        before_start.iter().chain(&self.gaps).filter(|gap| bounds.touches(&gap.span())).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Revisions 10 to 29 and 40 to 49, each at the second of its number.
    fn coverage() -> Coverage {
        let mut coverage = Coverage::default();
        for first in [10, 20, 40] {
            let last = first + 9;
            let span = Span { first_revision: first, last_revision: last, earliest: at(first), latest: at(last) };
            coverage.push(&span, || GapCause::Missing { segment: "x.seg".into() });
        }
        coverage
    }

    fn touched(bounds: Bounds) -> Vec<i64> {
        coverage().touching(&bounds).iter().map(|gap| gap.last_revision).collect()
    }

    #[test]
    fn a_gap_is_reported_to_the_ranges_that_touch_it() {
        assert_eq!(touched(Bounds::default()), [39]);
        assert_eq!(touched(Bounds { since: Some(at(5)), ..Bounds::default() }), [9, 39]);
        assert_eq!(touched(Bounds { since: Some(at(35)), ..Bounds::default() }), [39]);
        assert_eq!(touched(Bounds::revisions(9, 12)), [9]);

        assert!(touched(Bounds { since: Some(at(41)), ..Bounds::default() }).is_empty());
        assert!(touched(Bounds { until: Some(at(28)), ..Bounds::default() }).is_empty());
        assert!(touched(Bounds::revisions(10, 29)).is_empty());
    }

    #[test]
    fn a_journal_that_lags_has_a_gap_at_its_end() {
        assert_eq!(coverage().behind(49, at(60)), None);
        let gap = coverage().behind(55, at(60)).unwrap();
        assert_eq!((gap.first_revision, gap.last_revision, gap.since), (50, 55, Some(at(49))));
    }

    #[test]
    fn a_gap_names_its_segment_in_text_and_in_json() {
        let gap = coverage().gaps.remove(0);
        let text =
            "changes from 1970-01-01T00:00:29Z to 1970-01-01T00:00:40Z are unknown: the segment x.seg is missing";
        assert_eq!(gap.to_string(), text);

        let json = serde_json::to_value(&gap).unwrap();
        assert_eq!((json["cause"].as_str(), json["segment"].as_str()), (Some("missing"), Some("x.seg")));
        assert_eq!(serde_json::from_value::<Gap>(json).unwrap(), gap);
    }
}
