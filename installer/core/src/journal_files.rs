//! The files in which masters copy the journal to a backup directory or a bucket: their names, which of them continue an archive,
//! and which are no longer needed.
//!
//! A file has every recorded change of its range of revisions. Each master writes its own, so the ranges overlap, and any files
//! that leave no revision out will do.

use std::{cmp::Reverse, collections::BTreeSet, fmt};

use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const EXTENSION: &str = ".journal";
const ENCRYPTED_EXTENSION: &str = ".age";
/// Files outlive the oldest archive by this. Their times come from all masters' clocks.
const RETENTION_MARGIN: SignedDuration = SignedDuration::from_hours(1);
/// The least age of the newest archive before another is taken for the journal's sake. It grows by the factor with each such
/// archive in a row: each one costs an older archive its place.
const EARLY_PAUSE_MIN: SignedDuration = SignedDuration::from_secs(10);
const EARLY_PAUSE_FACTOR: i32 = 4;

/// `STORE-LAST-FIRST-TIME-MASTER.journal`. The last revision comes first, so that a listing can begin behind an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub store_id: u64,
    pub first_revision: i64,
    pub last_revision: i64,
    /// No change behind the last revision is earlier. The name has whole seconds.
    pub until: Timestamp,
    pub master: String,
    /// With age.
    pub is_encrypted: bool,
}

impl Name {
    pub fn parse(text: &str) -> Option<Self> {
        let plain = text.strip_suffix(ENCRYPTED_EXTENSION);
        let mut parts = plain.unwrap_or(text).strip_suffix(EXTENSION)?.splitn(5, '-');

        let store_id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let last_revision: i64 = parts.next()?.parse().ok()?;
        let first_revision: i64 = parts.next()?.parse().ok()?;
        let until = DateTime::strptime(TIME_FORMAT, parts.next()?).ok()?.to_zoned(TimeZone::UTC).ok()?.timestamp();
        let master = parts.next()?.to_owned();

        let name = Self { store_id, first_revision, last_revision, until, master, is_encrypted: plain.is_some() };
        ((first_revision..i64::MAX).contains(&last_revision) && name.to_string() == text).then_some(name)
    }

    /// A text that sorts right before the names of the store's files that reach `revision`.
    pub fn before(store_id: u64, revision: i64) -> String {
        format!("{store_id:016x}-{revision:020}")
    }
}

impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first_revision, master, .. } = self;
        let start = Self::before(self.store_id, self.last_revision);
        let time = self.until.strftime(TIME_FORMAT);
        let suffix = if self.is_encrypted { ENCRYPTED_EXTENSION } else { "" };
        write!(out, "{start}-{first_revision:020}-{time}-{master}{EXTENSION}{suffix}")
    }
}

/// Those of one store's files that have `revision`; first the one that reaches furthest.
pub fn having(names: &[Name], revision: i64) -> Vec<&Name> {
    let has_it = |name: &&Name| (name.first_revision..=name.last_revision).contains(&revision);
    let mut found: Vec<_> = names.iter().filter(has_it).collect();
    found.sort_by_key(|name| Reverse((name.last_revision, name.until)));
    found
}

/// Of one store's files, the first that begins behind `revision`.
pub fn first_behind(names: &[Name], revision: i64) -> Option<&Name> {
    names.iter().filter(|name| name.first_revision > revision).min_by_key(|name| name.first_revision)
}

/// The last of one store's files that continue `revision` without a gap, as far as their names tell.
pub fn end_of_chain(names: &[Name], revision: i64) -> Option<&Name> {
    let mut last = *having(names, revision + 1).first()?;
    while let Some(&next) = having(names, last.last_revision + 1).first() {
        last = next;
    }
    Some(last)
}

/// Whether an archive that the journal needs may be taken now. `early_archives` were taken ahead of the schedule in a row.
pub fn may_archive_early(newest_age: SignedDuration, early_archives: u32) -> bool {
    newest_age >= EARLY_PAUSE_MIN.saturating_mul(EARLY_PAUSE_FACTOR.saturating_pow(early_archives))
}

/// What one master deletes in one directory or bucket.
pub struct Retention {
    pub master: String,
    /// The names of the store's members. Empty while they are unknown.
    pub members: BTreeSet<String>,
    /// The times of its scheduled archives there, but for those from the future.
    pub archives: Vec<Timestamp>,
    pub retain: usize,
}

impl Retention {
    /// Its files that another of its own contains, and those from before its oldest archive. Those of a former master go as
    /// that master's archives do: once this one has `retain` later archives.
    pub fn obsolete<'a>(&self, names: &'a [Name]) -> Vec<&'a Name> {
        let (mut own, others): (Vec<&Name>, Vec<&Name>) = names.iter().partition(|name| name.master == self.master);
        own.sort_by_key(|name| (name.store_id, name.first_revision, Reverse((name.last_revision, name.until))));

        let mut obsolete = Vec::new();
        let mut kept: Vec<&Name> = Vec::new();
        for name in own {
            let is_contained = kept
                .last()
                .is_some_and(|wide| wide.store_id == name.store_id && wide.last_revision >= name.last_revision);
            if is_contained {
                obsolete.push(name);
            } else {
                kept.push(name);
            }
        }

        let Some(oldest) = self.archives.iter().min() else { return obsolete };
        let is_old = |name: &&Name| oldest.duration_since(name.until) > RETENTION_MARGIN;

        // By the newest, a restore tells an idle cluster from a journal that was not copied along.
        kept.sort_by_key(|name| name.until);
        kept.pop();
        obsolete.extend(kept.into_iter().filter(is_old));

        if self.archives.len() >= self.retain && self.members.contains(&self.master) {
            obsolete.extend(others.into_iter().filter(|name| !self.members.contains(&name.master)).filter(is_old));
        }
        obsolete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: i64) -> Timestamp {
        Timestamp::from_second(number * 3600).unwrap()
    }

    /// It ends at the hour of its last revision.
    fn name(master: &str, first_revision: i64, last_revision: i64) -> Name {
        let until = hour(last_revision);
        Name { store_id: 7, first_revision, last_revision, until, master: master.into(), is_encrypted: false }
    }

    fn of_m1(archives: &[i64]) -> Retention {
        let archives = archives.iter().copied().map(hour).collect();
        Retention { master: "m1".into(), members: ["m1".into(), "m2".into()].into(), archives, retain: 2 }
    }

    #[test]
    fn names_round_trip_and_sort_by_their_last_revision() {
        let encrypted = Name { is_encrypted: true, ..name("cp-1.example.com", 5, 20) };
        let text = encrypted.to_string();
        assert!(text.ends_with("05-19700101T200000Z-cp-1.example.com.journal.age"), "{text}");
        assert_eq!(Name::parse(&text), Some(encrypted));
        assert!(Name::before(7, 20) < text && text < Name::before(7, 21));

        for other in [".m1.partial".to_owned(), format!("{text}.keep"), name("m1", 6, 5).to_string()] {
            assert_eq!(Name::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn a_chain_changes_between_masters_and_ends_at_a_gap() {
        let names = [name("m1", 1, 10), name("m2", 1, 12), name("m1", 11, 20), name("m2", 25, 30)];

        assert_eq!(having(&names, 11), [&names[2], &names[1]]);
        assert_eq!(end_of_chain(&names, 3), Some(&names[2]));
        assert_eq!((end_of_chain(&names, 20), first_behind(&names, 21)), (None, Some(&names[3])));
    }

    #[test]
    fn a_file_goes_only_for_one_of_the_same_master_and_store_that_contains_it() {
        let of_other_store = Name { store_id: 8, ..name("m1", 2, 3) };
        let names =
            [name("m1", 1, 4), name("m1", 5, 9), name("m1", 1, 9), name("m1", 8, 12), name("m2", 2, 3), of_other_store];
        assert_eq!(of_m1(&[]).obsolete(&names), [&names[0], &names[1]]);
    }

    #[test]
    fn the_journal_is_kept_back_to_the_oldest_archive() {
        let names = [name("m1", 1, 5), name("m1", 6, 10), name("m1", 11, 30), name("m2", 1, 5), name("gone", 1, 5)];

        assert_eq!(of_m1(&[10, 20]).obsolete(&names), [&names[0], &names[4]]);
        assert_eq!(of_m1(&[10]).obsolete(&names), [&names[0]], "a new master leaves a former one's files");
        assert_eq!(of_m1(&[90]).obsolete(&names), [&names[0], &names[1]], "the newest stays");

        let without_members = Retention { members: BTreeSet::new(), ..of_m1(&[10, 20]) };
        assert_eq!(without_members.obsolete(&names), [&names[0]]);
    }

    #[test]
    fn early_archives_in_a_row_are_ever_further_apart() {
        let may = |seconds, in_a_row| may_archive_early(SignedDuration::from_secs(seconds), in_a_row);
        assert!(!may(9, 0) && may(10, 0));
        assert!(!may(159, 2) && may(160, 2));
        assert!(!may(6 * 3600, 6) && !may(6 * 3600, u32::MAX));
    }
}
