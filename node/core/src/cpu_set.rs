//! Sets of CPUs in the kernel's list format, such as `0-3,8` (cpuset(7)).

use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// A set of logical CPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CpuSet(BTreeSet<u16>);

/// Text that is not in the list format.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a list of CPUs such as 0-3,8")]
pub struct ParseError(String);

impl CpuSet {
    /// The IDs in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().copied()
    }

    /// The number of CPUs.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no CPU.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The CPUs that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self(&self.0 - &other.0)
    }

    pub(crate) fn within(&self, other: &Self) -> Self {
        Self(&self.0 & &other.0)
    }

    pub(crate) fn with(&self, other: &Self) -> Self {
        Self(&self.0 | &other.0)
    }
}

impl FromIterator<u16> for CpuSet {
    fn from_iter<I: IntoIterator<Item = u16>>(ids: I) -> Self {
        Self(ids.into_iter().collect())
    }
}

impl FromStr for CpuSet {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut ids = BTreeSet::new();
        for range in text.trim().split_terminator(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            match (first.parse::<u16>(), last.parse()) {
                (Ok(first), Ok(last)) if first <= last => ids.extend(first..=last),
                _ => return Err(ParseError(text.to_owned())),
            }
        }
        Ok(Self(ids))
    }
}

impl fmt::Display for CpuSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<u16> = self.iter().collect();
        let ranges = ids.chunk_by(|low, high| high - low == 1).map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        formatter.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_normalized_and_bad_ones_rejected() {
        assert_eq!("8,0-2,3\n".parse::<CpuSet>().unwrap().to_string(), "0-3,8");
        for text in ["3-1", "a", "1,,2", "0-99999999"] {
            assert!(text.parse::<CpuSet>().is_err(), "{text}");
        }
    }
}
