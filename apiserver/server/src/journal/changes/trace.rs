//! Finds the causes of some changes, and the consequences of others, beyond the page and the selection that they are in.
//!
//! Both searches give [`Causes`] only the changes that can matter, and choose those by the index.

use super::source::{ChangeKey, Observed, Source, key_of};
use jiff::{SignedDuration, Timestamp};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;
use xebec_journal_core::{
    Action, Bounds, Causes, EDIT_WINDOW, Entry, ObjectRef, Root, is_person, is_routine_status, may_delete, relatives,
    undo_of,
};
use xebec_journal_disk::Direction;

/// How long before a change its cause is looked for. A deletion that is seen to go on is followed to its beginning.
pub(super) const LOOK_BACK: SignedDuration = SignedDuration::from_hours(1);
/// The work of one search: as many entries of the index, or the values of about 10,000 changes.
const SEARCH_WORK: usize = 1_500_000;
/// The time of one search.
const SEARCH_TIME: Duration = Duration::from_secs(10);

/// The root cause of each of `changes` that has one, as far as the search gets.
pub(super) fn causes_of(
    source: &mut Source<'_>,
    changes: &[&Observed],
) -> Result<HashMap<ChangeKey, Arc<Root>>, Status> {
    let may_have_cause =
        |it: &Observed| undo_of(&it.entry).is_some() || !relatives(&it.entry, &it.object, &it.facts).is_empty();
    let entries: Vec<&Entry> = changes.iter().filter(|it| may_have_cause(it)).map(|it| &it.entry).collect();

    let mut causes = Causes::joining_undos();
    let mut roots = HashMap::new();
    for Observed { entry, object, facts, .. } in ancestry(source, &entries)?.iter().rev() {
        if let Some(root) = causes.trace(entry, object, facts) {
            roots.insert(key_of(entry), root);
        }
    }
    Ok(roots)
}

/// These changes and the earlier ones of their relatives, newest first. A cause precedes its consequence, so one pass
/// backwards learns each name before it needs it.
fn ancestry(source: &mut Source<'_>, entries: &[&Entry]) -> Result<Vec<Observed>, Status> {
    let Some(mut earliest) = entries.iter().map(|entry| entry.time).min() else { return Ok(Vec::new()) };
    let bounds = Bounds { last_revision: entries.iter().map(|entry| entry.revision).max(), ..Bounds::default() };
    let given: HashSet<(i64, &str)> = entries.iter().map(|entry| (entry.revision, entry.key.as_str())).collect();

    let mut namespaces_by_name: HashMap<String, HashSet<String>> = HashMap::new();
    let mut undos: HashSet<String> = HashSet::new();
    let mut found = Vec::new();
    let limit = source.limit(SEARCH_WORK, SEARCH_TIME);
    let reader = source.reader;

    for entry in reader.scan(bounds, Direction::NewestFirst) {
        if earliest.duration_since(entry.time) > LOOK_BACK || source.step(limit) {
            break;
        }

        let is_given = given.contains(&(entry.revision, entry.key.as_str()));
        let is_in_undo = undo_of(&entry).is_some_and(|id| undos.contains(id));
        let namespaces = entry.key.rsplit('/').next().and_then(|name| namespaces_by_name.get(name));
        if !is_given && !is_in_undo && namespaces.is_none() {
            continue;
        }

        let Some(object) = source.resources.object(&entry.key) else { continue };
        let is_relative = namespaces.is_some_and(|all| object.namespace.is_empty() || all.contains(&object.namespace))
            && !is_routine_status(&entry, &object);
        let change = if is_given || is_relative || (is_in_undo && entry.action == Action::Update) {
            source.observe(entry, object)?
        } else if is_in_undo {
            source.observe_index(entry, object)
        } else {
            continue;
        };

        for (namespace, name) in relatives(&change.entry, &change.object, &change.facts) {
            namespaces_by_name.entry(name).or_default().insert(namespace);
        }
        undos.extend(undo_of(&change.entry).map(str::to_owned));
        earliest = earliest.min(change.facts.deleting_since.unwrap_or(Timestamp::MAX));
        found.push(change);
    }
    Ok(found)
}

/// What followed from some changes, whether or not the user may see it.
#[derive(Default)]
pub(super) struct Aftermath {
    /// Each with the position of its cause among those changes, oldest first.
    pub consequences: Vec<(usize, Observed)>,
    /// Whether the search ended at its limit.
    pub is_cut: bool,
}

/// The consequences of `roots`. The search ends once their deletions are complete, and nothing has followed for a while.
pub(super) fn consequences_of(source: &mut Source<'_>, roots: &[&Observed]) -> Result<Aftermath, Status> {
    let mut aftermath = Aftermath::default();
    let Some(mut latest) = roots.iter().map(|root| root.entry.time).max() else { return Ok(aftermath) };
    let bounds = Bounds { first_revision: roots.iter().map(|root| root.entry.revision).min(), ..Bounds::default() };
    let positions: HashMap<(i64, &str), usize> = roots
        .iter()
        .zip(0..)
        .map(|(root, position)| ((root.entry.revision, root.entry.key.as_str()), position))
        .collect();

    let mut reach = Reach::of(roots);
    let mut deleting: HashSet<String> = HashSet::new();
    let mut causes = Causes::joining_undos();
    let limit = source.limit(SEARCH_WORK, SEARCH_TIME);
    let reader = source.reader;

    for entry in reader.scan(bounds, Direction::OldestFirst) {
        if deleting.is_empty() && entry.time.duration_since(latest) > EDIT_WINDOW {
            break;
        }
        if source.step(limit) {
            aftermath.is_cut = true;
            break;
        }

        let is_root = positions.contains_key(&(entry.revision, entry.key.as_str()));
        let object = (is_root || reach.may_include(&entry)).then(|| source.resources.object(&entry.key)).flatten();
        let Some(object) = object.filter(|object| is_root || reach.includes(&entry, object)) else { continue };
        let change = source.observe(entry, object)?;
        let key = &change.entry.key;

        if is_root && change.facts.is_deleting && !change.facts.was_deleting {
            deleting.insert(key.clone());
        } else if !change.facts.is_deleting {
            deleting.remove(key);
        }

        let root = causes.trace(&change.entry, &change.object, &change.facts);
        let position = root.and_then(|root| positions.get(&(root.entry.revision, root.entry.key.as_str())).copied());
        if is_root || position.is_some() {
            reach.followed.insert(key.clone());
        }
        if let Some(position) = position {
            latest = latest.max(change.entry.time);
            aftermath.consequences.push((position, change));
        }
    }
    Ok(aftermath)
}

/// Which changes can be consequences of some roots, or end their influence.
struct Reach<'a> {
    /// The namespaces of the roots; the empty one if a root is in none.
    scopes: HashSet<&'a str>,
    /// Whether a cluster-scoped object was edited, whose controller may write anywhere.
    is_everywhere: bool,
    undos: HashSet<&'a str>,
    /// The keys of the roots and their consequences so far. Anybody's later edit of one is the cause of what follows that.
    followed: HashSet<String>,
}

impl<'a> Reach<'a> {
    fn of(roots: &[&'a Observed]) -> Self {
        let is_edit = |root: &Observed| root.facts.action(&root.entry) != Action::Delete;
        Self {
            scopes: roots.iter().copied().map(|root| root.object.scope()).collect(),
            is_everywhere: roots.iter().any(|root| root.object.scope().is_empty() && is_edit(root)),
            undos: roots.iter().copied().filter_map(|root| undo_of(&root.entry)).collect(),
            followed: HashSet::new(),
        }
    }

    fn is_tracked(&self, entry: &Entry) -> bool {
        self.followed.contains(&entry.key) || undo_of(entry).is_some_and(|id| self.undos.contains(id))
    }

    /// A first test, which spares the object's name.
    fn may_include(&self, entry: &Entry) -> bool {
        may_delete(entry) || !is_person(entry.author.as_deref()) || self.is_tracked(entry)
    }

    fn includes(&self, entry: &Entry, object: &ObjectRef) -> bool {
        let is_near = !object.namespace.is_empty() && self.scopes.contains(object.namespace.as_str());
        let is_far_deletion = may_delete(entry) && (self.scopes.contains("") || object.is("", "persistentvolumes"));
        (self.is_everywhere || is_near || is_far_deletion || self.is_tracked(entry))
            && !is_routine_status(entry, object)
    }
}
