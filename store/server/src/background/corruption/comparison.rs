//! The records of the consistency check, and their comparison. Field names are part of the stored JSON format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xebec_store_disk::{HashRange, RangeHashes};
use xebec_store_raft::MemberId;

/// The leader's choice for a round. Builds that compare only digests neither read nor write `stretch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choice {
    /// The revision at which digests are compared.
    pub revision: i64,
    /// The range that is hashed, as of this record's log entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stretch: Option<HashRange>,
}

/// A member's results for a round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Published {
    /// The revision of the digest.
    pub revision: i64,
    /// The digest of its live keys.
    pub digest: u64,
    /// Its range hashes; absent if hashing failed or the build compares only digests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reading: Option<Reading>,
    /// Whether it found corruption on its disk, so that it is not chosen for a leader transfer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
}

/// A member's range hashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reading {
    /// The index of the log entry that carried the choice.
    pub index: u64,
    /// The member's build. Different builds may encode the same state differently, and are not compared.
    pub version: String,
    /// The hashes.
    pub sums: RangeHashes,
}

impl Reading {
    fn is_comparable(&self, other: &Reading) -> bool {
        (self.index, &self.version) == (other.index, &other.version)
    }
}

/// The result of a comparison for one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It agrees with all published results, or too few are published.
    Sound,
    /// A minority of other members differs.
    OthersDiffer,
    /// It differs from the majority, or all have published and there is no majority.
    Differs,
}

/// A verdict with its details.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Comparison {
    pub verdict: Verdict,
    /// Number of voters that agree with this member.
    pub agreeing: usize,
    /// A human-readable description of the results.
    pub found: String,
}

/// Compares `own` with the results that the `voters` have published so far.
fn verdict_of<T: Ord>(own: &T, published: &[T], voters: usize) -> Verdict {
    let mut counts: BTreeMap<&T, usize> = BTreeMap::new();
    for found in published {
        *counts.entry(found).or_default() += 1;
    }
    if counts.keys().all(|found| *found == own) {
        return Verdict::Sound;
    }
    let majority = voters / 2 + 1;
    match counts.iter().find(|(_, count)| **count >= majority) {
        Some((found, _)) if *found == own => Verdict::OthersDiffer,
        Some(_) => Verdict::Differs,
        // Without a majority, no member can be trusted.
        None if published.len() == voters => Verdict::Differs,
        None => Verdict::Sound,
    }
}

/// Compares the digests published for `own`'s revision.
pub(super) fn compare_digests(own: &Published, published: &[(MemberId, Published)], voters: usize) -> Comparison {
    let comparable: Vec<(MemberId, u64)> =
        published.iter().filter(|(_, it)| it.revision == own.revision).map(|(id, it)| (*id, it.digest)).collect();
    let digests: Vec<u64> = comparable.iter().map(|(_, digest)| *digest).collect();
    let listed: Vec<String> = comparable.iter().map(|(id, digest)| format!("{id:x}: {digest:016x}")).collect();
    Comparison {
        verdict: verdict_of(&own.digest, &digests, voters),
        agreeing: digests.iter().filter(|digest| **digest == own.digest).count(),
        found: format!(
            "its digest at revision {} is {:016x}, the members have {}",
            own.revision,
            own.digest,
            listed.join(", ")
        ),
    }
}

/// Compares the range hashes published for `own`'s log entry.
pub(super) fn compare_readings(own: &Reading, published: &[(MemberId, Published)], voters: usize) -> Comparison {
    let readings = published.iter().filter_map(|(id, it)| Some((*id, it.reading.as_ref()?)));
    let comparable: Vec<(MemberId, &RangeHashes)> =
        readings.filter(|(_, it)| it.is_comparable(own)).map(|(id, it)| (id, &it.sums)).collect();
    let sums: Vec<&RangeHashes> = comparable.iter().map(|(_, sums)| *sums).collect();
    let listed = comparable.iter().filter(|(_, sums)| **sums != own.sums);
    let listed: Vec<String> =
        listed.map(|(id, sums)| format!("{id:x} has other {}", own.sums.differing(sums).join(", other "))).collect();
    Comparison {
        verdict: verdict_of(&&own.sums, &sums, voters),
        agreeing: sums.iter().filter(|sums| ***sums == own.sums).count(),
        found: format!("after log entry {} member {}", own.index, listed.join("; member ")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_str, from_value, json, to_value};

    use super::*;

    #[test]
    fn a_member_outside_the_majority_differs() {
        assert_eq!(verdict_of(&1, &[1, 1, 1], 3), Verdict::Sound);
        assert_eq!(verdict_of(&2, &[1, 1, 2], 3), Verdict::Differs);
        assert_eq!(verdict_of(&1, &[1, 1, 2], 3), Verdict::OthersDiffer);
        assert_eq!(verdict_of(&1, &[1, 2], 3), Verdict::Sound, "the third has not published yet");
        assert_eq!(verdict_of(&1, &[1, 2, 3], 3), Verdict::Differs, "nobody can be believed");
        assert_eq!(verdict_of(&1, &[1, 2], 2), Verdict::Differs);
        assert_eq!(verdict_of(&1, &[], 3), Verdict::Sound);
    }

    fn published(index: u64, version: &str, leases: u64) -> Published {
        let sums = from_value(json!({ "keys": 5, "leases": leases })).unwrap();
        let reading = Some(Reading { index, version: version.to_owned(), sums });
        Published { revision: 9, digest: 7, reading, is_damaged: false }
    }

    #[test]
    fn what_differs_is_named_and_only_the_same_entry_and_build_are_compared() {
        let own = published(40, "1.0", 2);
        let reading = own.reading.clone().unwrap();
        let others = [(0xa, published(40, "1.0", 1)), (0xb, published(40, "1.0", 1)), (0xc, own.clone())];
        let comparison = compare_readings(&reading, &others, 3);
        assert_eq!((comparison.verdict, comparison.agreeing), (Verdict::Differs, 1));
        assert_eq!(comparison.found, "after log entry 40 member a has other leases; member b has other leases");
        assert_eq!(compare_digests(&own, &others, 3).verdict, Verdict::Sound);
        // A member of another build, and a lagging member.
        let others = [(0xa, published(40, "1.1", 1)), (0xb, published(39, "1.0", 1)), (0xc, own)];
        assert_eq!(compare_readings(&reading, &others, 3).verdict, Verdict::Sound);
    }

    #[test]
    fn records_are_compatible_with_builds_that_compare_only_digests() {
        let choice: Choice = from_str(r#"{"revision":5}"#).unwrap();
        assert_eq!(choice, Choice { revision: 5, stretch: None });
        let old: Published = from_str(r#"{"revision":9,"digest":7}"#).unwrap();
        let reading = published(40, "1.0", 1).reading.unwrap();
        assert_eq!(compare_readings(&reading, &[(1, old.clone()), (2, old)], 3).verdict, Verdict::Sound);
        let new = to_value(published(40, "1.0", 1)).unwrap();
        assert!(new["revision"] == 9 && new["digest"] == 7, "{new}");
    }
}
