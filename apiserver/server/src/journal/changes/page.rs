//! One page of changes, newest first.
//!
//! It is filled batch by batch: gather the changes that the selection has and the user may see, find their causes, list those
//! that are not folded, and count what followed from them. Whether a change is listed does not depend on where a page ends.

use super::describe::{describe, json_bytes};
use super::source::{ChangeKey, Limit, Observed, Source, key_of, with_source};
use super::trace::{LOOK_BACK, causes_of, consequences_of};
use super::viewer::Viewer;
use crate::authz::Authorizer;
use crate::journal::{Journal, Resources};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_journal_core::documents::{Change, ChangeList, ChangesQuery};
use xebec_journal_core::{Bounds, Entry, ObjectRef, Selection, Tally, may_cause};
use xebec_journal_disk::Direction;

/// The work after which a page ends with its batch.
const PAGE_WORK: usize = 3_000_000;
/// The time after which it does.
const PAGE_TIME: Duration = Duration::from_secs(5);
/// A page ends with the change that exceeds this, in bytes of JSON.
const PAGE_BYTES: usize = 2 << 20;
/// A batch ends with the transaction that exceeds this many changes.
const BATCH_CHANGES: usize = 256;

/// A page of the changes that `query` selects and `user` may see.
///
/// # Errors
/// 403 without the permission, 400 for an unknown resource or token, and 503 if the store or a KMS plugin fails.
pub async fn list(
    journal: &Arc<Journal>,
    authorizer: &Arc<Authorizer>,
    user: &User,
    query: ChangesQuery,
) -> Result<ChangeList, Status> {
    let viewer = Viewer::admit(journal, authorizer, user, query.selection.namespace.as_deref()).await?;
    let start = query.next.as_deref().map_or(Ok(Position::NEWEST), Position::parse)?;
    let resources = Resources::now(&journal.objects).await;
    let prefix = key_prefix(&resources, &query.selection)?;

    let bounds = query.selection.bounds();
    let view = journal.catch_up().await?;
    let (changes, next) = with_source(journal, &view, resources, viewer, move |source| {
        let mut page = Page { query, prefix, bounds, consequences: None, is_cut: false, changes: Vec::new(), bytes: 0 };
        let next = page.fill(source, start)?;
        Ok((page.changes, next))
    })
    .await?;

    let oldest = view.coverage().span.map(|span| span.earliest);
    Ok(ChangeList { changes, next: next.map(Position::token), gaps: view.gaps(&bounds), oldest })
}

/// What the keys of the selection's resource begin with; empty if it names none.
fn key_prefix(resources: &Resources, selection: &Selection) -> Result<String, Status> {
    let Some(kind) = &selection.kind else { return Ok(String::new()) };
    let resource = resources.find(kind)?;

    // A namespace selects no other cluster-scoped object than itself. That is said, and not answered with an empty list.
    if selection.namespace.is_some() && resource != resources.find("namespaces")? {
        resource.key(selection.namespace.as_deref(), selection.name.as_deref().unwrap_or("any"))?;
    }
    Ok(resource.prefix)
}

/// Where a page or a batch begins. As a token it tells no more than a resourceVersion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    revision: i64,
    /// How many of that revision's changes lie before it, of those that the selection has and the user may see.
    skipped: usize,
}

impl Position {
    const NEWEST: Self = Self { revision: i64::MAX, skipped: 0 };

    fn token(self) -> String {
        format!("{}.{}", self.revision, self.skipped)
    }

    fn parse(token: &str) -> Result<Self, Status> {
        let parse = |(revision, skipped): (&str, &str)| {
            Some(Self { revision: revision.parse().ok()?, skipped: skipped.parse().ok()? })
        };
        let position = token.split_once('.').and_then(parse).filter(|position| position.revision > 0);
        position.ok_or_else(|| Status::bad_request(format!("invalid value {token:?} for continue")))
    }
}

/// Changes that may be listed, newest first.
#[derive(Default)]
struct Batch {
    changes: Vec<(Position, Observed)>,
    /// `None` at the selection's end.
    next: Option<Position>,
}

struct Page {
    query: ChangesQuery,
    prefix: String,
    bounds: Bounds,
    /// For one change that is unfolded, what it caused.
    consequences: Option<HashSet<ChangeKey>>,
    /// Whether the search for those ended at its limit.
    is_cut: bool,
    changes: Vec<Change>,
    bytes: usize,
}

impl Page {
    /// Returns where the next page begins.
    fn fill(&mut self, source: &mut Source<'_>, mut start: Position) -> Result<Option<Position>, Status> {
        if let Some(id) = self.query.selection.change {
            self.narrow_to(source, id)?;
        }

        let limit = source.limit(PAGE_WORK, PAGE_TIME);
        loop {
            let batch = self.gather(source, start, limit)?;
            match self.add(source, &batch)? {
                Some(next) if !self.is_full() && !source.step(limit) => start = next,
                next => return Ok(next),
            }
        }
    }

    fn is_full(&self) -> bool {
        self.changes.len() >= self.query.page_size() || self.bytes >= PAGE_BYTES
    }

    /// Ends the bounds at one change, or if it is unfolded at its last consequence.
    fn narrow_to(&mut self, source: &mut Source<'_>, id: i64) -> Result<(), Status> {
        self.bounds.last_revision = Some(id);
        if !self.query.unfold {
            return Ok(());
        }

        let mut roots = Vec::new();
        let reader = source.reader;
        for entry in reader.scan(Bounds::revisions(id, id), Direction::OldestFirst) {
            if let Some(object) = source.resources.object(&entry.key)
                && source.may_see(&entry, &object)?
            {
                roots.push(source.observe(entry, object)?);
            }
        }

        let aftermath = consequences_of(source, &roots.iter().collect::<Vec<_>>())?;
        let entries = aftermath.consequences.iter().map(|(_, change)| &change.entry);
        self.bounds.last_revision = Some(entries.clone().map(|entry| entry.revision).max().unwrap_or(id));
        self.consequences = Some(entries.map(key_of).collect());
        self.is_cut = aftermath.is_cut;
        Ok(())
    }

    /// The object of a change, if the selection has the change.
    fn select(&self, source: &Source<'_>, entry: &Entry) -> Option<ObjectRef> {
        let selection = &self.query.selection;
        let has_name = selection.name.as_ref().is_none_or(|name| entry.key.ends_with(name.as_str()));
        if !has_name || !entry.key.starts_with(&self.prefix) {
            return None;
        }
        if let Some(consequences) = &self.consequences
            && selection.change != Some(entry.revision)
            && !consequences.contains(&key_of(entry))
        {
            return None;
        }
        source.resources.object(&entry.key).filter(|object| selection.matches(entry, object))
    }

    /// It gets past the revision of `start` whatever the limit, so that a client always makes progress.
    fn gather(&self, source: &mut Source<'_>, start: Position, limit: Limit) -> Result<Batch, Status> {
        let last_revision = Some(start.revision.min(self.bounds.last_revision.unwrap_or(i64::MAX)));
        let mut batch = Batch::default();
        let mut position = Position { skipped: 0, ..start };
        let reader = source.reader;

        for entry in reader.scan(Bounds { last_revision, ..self.bounds }, Direction::NewestFirst) {
            let is_spent = source.step(limit);
            if entry.revision != position.revision {
                position = Position { revision: entry.revision, skipped: 0 };

                // The searches for causes and consequences cover a batch's whole time.
                let newest = batch.changes.first().map(|(_, change)| change.entry.time);
                let is_long = newest.is_some_and(|newest| newest.duration_since(entry.time) > LOOK_BACK);
                if is_spent || is_long || batch.changes.len() >= BATCH_CHANGES {
                    batch.next = Some(position);
                    break;
                }
            }

            let Some(object) = self.select(source, &entry) else { continue };
            if !self.query.considers(&entry, &object) || !source.may_see(&entry, &object)? {
                continue;
            }
            if position.revision != start.revision || position.skipped >= start.skipped {
                batch.changes.push((position, source.observe(entry, object)?));
            }
            position.skipped += 1;
        }
        Ok(batch)
    }

    /// Lists what is not folded, while the page has room. Returns the position behind what it has dealt with.
    fn add(&mut self, source: &mut Source<'_>, batch: &Batch) -> Result<Option<Position>, Status> {
        let causes = causes_of(source, &batch.changes.iter().map(|(_, change)| change).collect::<Vec<_>>())?;
        let mut roots = Vec::new();
        let mut next = batch.next;

        for (position, change) in &batch.changes {
            let Observed { entry, object, facts, .. } = change;
            let root = causes.get(&key_of(entry)).map(Arc::as_ref);
            let shown_root = match root {
                Some(root) if source.may_see(&root.entry, &root.object)? => Some(root),
                _ => None,
            };
            let is_root_selected = shown_root.is_some_and(|root| self.select(source, &root.entry).is_some());
            if !self.query.lists(entry, object, facts, root, is_root_selected) {
                continue;
            }
            if self.is_full() {
                next = Some(*position);
                break;
            }

            let Some(mut described) = describe(source, &self.query, change, shown_root)? else { continue };
            described.may_have_more_consequences = self.is_cut && self.query.selection.change == Some(described.id);
            if root.is_none() && !self.query.unfold && may_cause(entry, object, facts) {
                roots.push((self.changes.len(), change));
            }
            self.bytes += json_bytes(&described);
            self.changes.push(described);
        }

        self.count_consequences(source, &roots)?;
        Ok(next)
    }

    /// `roots` come with their places in the page.
    fn count_consequences(&mut self, source: &mut Source<'_>, roots: &[(usize, &Observed)]) -> Result<(), Status> {
        let aftermath = consequences_of(source, &roots.iter().map(|(_, root)| *root).collect::<Vec<_>>())?;

        let mut tallies: Vec<Tally> = roots.iter().map(|_| Tally::default()).collect();
        for (position, Observed { entry, object, facts, .. }) in &aftermath.consequences {
            let is_another_object = entry.key != roots[*position].1.entry.key;
            if is_another_object && !facts.is_incidental && source.may_see(entry, object)? {
                tallies[*position].add(object, facts.action(entry));
            }
        }

        for ((place, _), tally) in roots.iter().zip(tallies) {
            let change = &mut self.changes[*place];
            change.consequences = tally.consequences();
            change.may_have_more_consequences = aftermath.is_cut;
            self.bytes += json_bytes(&change.consequences);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_a_position_and_nothing_else() {
        let position = Position { revision: 7, skipped: 2 };
        assert_eq!(Position::parse(&position.token()).ok(), Some(position));

        for token in ["7", "0.0", "-1.0", "7.-1", "7.2.1", "a.b"] {
            assert!(Position::parse(token).is_err(), "{token}");
        }
    }
}
