//! Sets of NUMA nodes.

use std::{fmt, iter};

use serde::{Deserialize, Serialize};

use crate::cpu_set::CpuSet;

/// The most sets that one search tries: all of them on a machine with up to 16 nodes.
const SUBSETS_MAX: usize = 1 << 16;

/// A set of NUMA nodes, with one bit for each ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NumaMask(u64);

impl NumaMask {
    /// The highest ID that a set can have, as upstream.
    pub const ID_MAX: u16 = 63;

    /// The IDs in ascending order.
    pub fn ids(self) -> impl Iterator<Item = u16> {
        (0..=Self::ID_MAX).filter(move |id| self.contains(*id))
    }

    /// Whether it has no node.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn width(self) -> u32 {
        self.0.count_ones()
    }

    pub(super) fn contains(self, id: u16) -> bool {
        id <= Self::ID_MAX && (self.0 >> id) & 1 == 1
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        !self.within(other).is_empty()
    }

    pub(super) fn within(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The subsets that are not empty: narrower ones first, and then those with lower IDs. After [`SUBSETS_MAX`] of them,
    /// only the whole set follows.
    pub(super) fn subsets(self) -> impl Iterator<Item = Self> {
        let ids: Vec<u16> = self.ids().collect();
        let count = ids.len();
        let select = move |chosen: u128| -> Self {
            ids.iter().enumerate().filter(|(index, _)| (chosen >> *index) & 1 == 1).map(|(_, id)| *id).collect()
        };

        let proper = (1..count).flat_map(move |width| combinations(count, width)).map(select);
        proper.take(SUBSETS_MAX).chain((count > 0).then_some(self))
    }
}

/// The numbers of `count` bits in which `width` are set, ascending (Gosper's algorithm, HAKMEM 175).
fn combinations(count: usize, width: usize) -> impl Iterator<Item = u128> {
    let next = |bits: &u128| {
        let zeros = bits.trailing_zeros();
        let carried = *bits + (1_u128 << zeros);
        Some(carried | ((*bits ^ carried) >> (zeros + 2)))
    };
    iter::successors(Some((1_u128 << width) - 1), next).take_while(move |bits| *bits < (1_u128 << count))
}

/// IDs above [`NumaMask::ID_MAX`] are left out.
impl FromIterator<u16> for NumaMask {
    fn from_iter<I: IntoIterator<Item = u16>>(ids: I) -> Self {
        Self(ids.into_iter().filter(|id| *id <= Self::ID_MAX).fold(0, |bits, id| bits | (1_u64 << id)))
    }
}

/// In the kernel's list format, as `cpuset.mems` takes it.
impl fmt::Display for NumaMask {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.ids().collect::<CpuSet>(), formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subsets_are_ordered_by_width_and_then_by_id() {
        let subsets: Vec<String> = NumaMask::from_iter([0, 2, 63, 64]).subsets().map(|mask| mask.to_string()).collect();

        assert_eq!(subsets, ["0", "2", "63", "0,2", "0,63", "2,63", "0,2,63"]);
        assert_eq!(NumaMask::default().subsets().count(), 0);
    }

    #[test]
    fn a_search_over_many_nodes_is_bounded_and_ends_with_all_of_them() {
        let all: NumaMask = (0..=NumaMask::ID_MAX).collect();
        let subsets: Vec<NumaMask> = all.subsets().collect();

        assert_eq!((subsets.len(), subsets.last()), (SUBSETS_MAX + 1, Some(&all)));
    }
}
