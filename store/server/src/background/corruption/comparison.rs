//! What members tell each other in order to compare themselves, and what follows from it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xebec_store_disk::{HashRange, RangeHashes};
use xebec_store_raft::MemberId;

/// What is compared next. Builds that only compare digests know nothing of the stretch, and choose none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choice {
    /// At this revision the digests of the living data.
    pub revision: i64,
    /// After the log entry of this choice so much of everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stretch: Option<HashRange>,
}

/// What a member holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Published {
    /// At this revision.
    pub revision: i64,
    /// The digest of its living data.
    pub digest: u64,
    /// What it has read; not from builds that only compare digests, nor from who could not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reading: Option<Reading>,
    /// Whether it has met damage on its disk, so that nobody hands the lead to it for want of a sound one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
}

/// What a member has read of its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reading {
    /// After this log entry, which is that of the choice.
    pub index: u64,
    /// The member's build. Another one may have the same in other bytes, and is not compared with.
    pub version: String,
    /// What it came to.
    pub sums: RangeHashes,
}

impl Reading {
    fn is_comparable(&self, other: &Reading) -> bool {
        (self.index, &self.version) == (other.index, &other.version)
    }
}

/// What a comparison says of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It agrees with all that have published, or not enough have.
    Sound,
    /// Others differ, and are fewer.
    OthersDiffer,
    /// It differs from the majority, or from all with no majority anywhere.
    Differs,
}

/// A verdict and what it is about.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Comparison {
    pub verdict: Verdict,
    /// Voters that hold the same as the member that is judged.
    pub agreeing: usize,
    /// What was compared, and who has what: for people.
    pub found: String,
}

/// Judges `own` by what the voters have published, of which there are so many; absent ones have not published yet.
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
        // Nobody can be believed any more.
        None if published.len() == voters => Verdict::Differs,
        None => Verdict::Sound,
    }
}

/// Compares the digests of the living data at the revision that `own` is of.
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

/// Compares what was read of the whole state after the log entry that `own` is of.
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
    fn who_is_not_with_the_majority_differs() {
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
        // During a rolling upgrade, and of a member that is behind.
        let others = [(0xa, published(40, "1.1", 1)), (0xb, published(39, "1.0", 1)), (0xc, own)];
        assert_eq!(compare_readings(&reading, &others, 3).verdict, Verdict::Sound);
    }

    #[test]
    fn builds_that_compare_digests_alone_are_understood_and_understand() {
        let choice: Choice = from_str(r#"{"revision":5}"#).unwrap();
        assert_eq!(choice, Choice { revision: 5, stretch: None });
        let old: Published = from_str(r#"{"revision":9,"digest":7}"#).unwrap();
        let reading = published(40, "1.0", 1).reading.unwrap();
        assert_eq!(compare_readings(&reading, &[(1, old.clone()), (2, old)], 3).verdict, Verdict::Sound);
        let new = to_value(published(40, "1.0", 1)).unwrap();
        assert!(new["revision"] == 9 && new["digest"] == 7, "{new}");
    }
}
