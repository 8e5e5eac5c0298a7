//! Sets of completion indexes, kept as ranges. The API writes them as `0,2-4`.

use std::{collections::BTreeMap, fmt};

/// The end of each range by its start, the end excluded. Ranges neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct Indexes(BTreeMap<i32, i32>);

impl Indexes {
    /// Reads `0,2-4`. Indexes from `completions` on are dropped: the Job was scaled down.
    pub(super) fn parse(text: &str, completions: i32) -> Self {
        let mut indexes = Self::default();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse(), last.parse::<i32>()) {
                indexes.insert(first, last.saturating_add(1).min(completions));
            }
        }
        indexes
    }

    fn insert(&mut self, mut start: i32, mut end: i32) {
        if start < 0 || start >= end {
            return;
        }

        // Absorb the ranges that overlap or touch the new one.
        while let Some((&other_start, &other_end)) = self.0.range(..=end).next_back()
            && other_end >= start
        {
            self.0.remove(&other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.0.insert(start, end);
    }

    pub(super) fn count(&self) -> i32 {
        self.0.iter().map(|(start, end)| end - start).sum()
    }

    pub(super) fn contains(&self, index: i32) -> bool {
        self.0.range(..=index).next_back().is_some_and(|(_, end)| index < *end)
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        let mut union = Self(self.0.clone());
        for (start, end) in &other.0 {
            union.insert(*start, *end);
        }
        union
    }

    /// The number of indexes that are in both sets.
    pub(super) fn count_shared(&self, other: &Self) -> i32 {
        let only_in_other = self.union(other).count() - self.count();
        other.count() - only_in_other
    }

    /// The indexes below `completions` that are not in the set, in order.
    pub(super) fn missing(&self, completions: i32) -> impl Iterator<Item = i32> {
        let starts = [0].into_iter().chain(self.0.values().copied());
        let ends = self.0.keys().copied().chain([completions]);
        starts.zip(ends).flat_map(move |(start, end)| start..end.min(completions))
    }
}

impl Extend<i32> for Indexes {
    fn extend<I: IntoIterator<Item = i32>>(&mut self, indexes: I) {
        for index in indexes {
            self.insert(index, index.saturating_add(1));
        }
    }
}

/// Two neighbours are written apart, as upstream does.
impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.0.iter().map(|(start, end)| match end - start {
            1 => start.to_string(),
            2 => format!("{start},{}", end - 1),
            _ => format!("{start}-{}", end - 1),
        });
        f.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_merged_and_end_at_the_completions() {
        for (text, written) in [
            ("", ""),
            ("0,2-4,7", "0,2-4,7"),
            ("1,2,5-9", "1,2,5-9"),
            ("5,1-3,4,2", "1-5"),
            ("7-2147483647,12,3-1", "7-9"),
        ] {
            assert_eq!(Indexes::parse(text, 10).to_string(), written);
        }
    }

    #[test]
    fn wide_ranges_are_never_expanded() {
        let wide = Indexes::parse("1-2147483645", i32::MAX);
        assert_eq!(wide.missing(i32::MAX).collect::<Vec<_>>(), [0, 2_147_483_646]);
        assert_eq!(wide.count_shared(&Indexes::parse("0-1999999999", i32::MAX)), 1_999_999_999);
        assert!(wide.contains(7) && !wide.contains(0));
    }
}
