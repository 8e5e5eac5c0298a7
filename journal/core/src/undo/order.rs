//! The order of an undo's writes.
//!
//! An object follows what it [needs](super::Need), and otherwise its rank. Some follow at once, in one *group*, which the server
//! writes in one transaction if it fits:
//!
//! - an owner's dependents, so that its controller does not make them again, perhaps with a new password;
//! - a claim's volume;
//! - a Namespace's `default` ServiceAccount.

use super::{Need, Outline, Relation};
use std::collections::{BTreeSet, HashMap};

/// Finds the outline that brings back what another needs.
pub(super) struct Providers<'a> {
    by_uid: HashMap<&'a str, usize>,
    /// Namespaces and CRDs, by their group and name.
    containers: HashMap<(&'a str, &'a str), usize>,
}

impl<'a> Providers<'a> {
    pub(super) fn of(outlines: &'a [Outline]) -> Self {
        let mut providers = Self { by_uid: HashMap::new(), containers: HashMap::new() };
        for (index, outline) in outlines.iter().enumerate().filter(|(_, outline)| outline.returns()) {
            providers.by_uid.insert(&outline.uid, index);
            if super::is_container(&outline.object) {
                providers.containers.insert((outline.object.group.as_str(), outline.object.name.as_str()), index);
            }
        }
        providers
    }

    pub(super) fn find(&self, need: &Need) -> Option<usize> {
        match need.relation {
            Relation::Container => {
                self.containers.get(&(need.object.group.as_str(), need.object.name.as_str())).copied()
            }
            Relation::Owner | Relation::Claim => self.by_uid.get(need.uid.as_str()).copied(),
        }
    }
}

/// `members`, which are indexes of `outlines`, in groups and in order. Objects that own each other are the last group.
pub(super) fn groups(outlines: &[Outline], members: &[usize], providers: &Providers<'_>) -> Vec<Vec<usize>> {
    let mut waiting = vec![0_usize; outlines.len()];
    let mut followers: Vec<Vec<(usize, bool)>> = vec![Vec::new(); outlines.len()];
    for &index in members {
        let outline = &outlines[index];
        let is_default_account = outline.object.is("", "serviceaccounts") && outline.object.name == "default";
        for need in &outline.needs {
            if let Some(provider) = providers.find(need).filter(|provider| *provider != index) {
                waiting[index] += 1;
                followers[provider].push((index, need.relation != Relation::Container || is_default_account));
            }
        }
    }

    let place = |index: usize| (outlines[index].rank, index);
    let mut ready: BTreeSet<(u8, usize)> =
        members.iter().copied().filter(|index| waiting[*index] == 0).map(place).collect();
    let mut groups = Vec::new();
    while let Some(first) = ready.pop_first() {
        let mut group = Vec::new();
        let mut tied = BTreeSet::from([first]);
        while let Some((_, index)) = tied.pop_first() {
            group.push(index);
            for &(follower, is_tied) in &followers[index] {
                waiting[follower] -= 1;
                if waiting[follower] == 0 {
                    let queue = if is_tied { &mut tied } else { &mut ready };
                    queue.insert(place(follower));
                }
            }
        }
        groups.push(group);
    }

    let mut cycles: Vec<usize> = members.iter().copied().filter(|index| waiting[*index] > 0).collect();
    cycles.sort_by_key(|index| place(*index));
    if !cycles.is_empty() {
        groups.push(cycles);
    }
    groups
}
