//! Which changes of the store are recorded, and the two keys through which API servers write to the journal.

use crate::{Action, Attribution, Entry, Record, Values};
use bytes::Bytes;
use jiff::Timestamp;
use std::sync::Arc;

/// Behind the store's prefix: the key that holds the [`Attribution`] of the transaction that wrote it. It has one segment, so
/// that it belongs to no resource, and is neither cached nor encrypted.
pub const ATTRIBUTION_KEY: &str = "attribution";
/// Behind the store's prefix: a put to this key purges the history of the full key that is its value.
pub const PURGE_KEY: &str = "purge";

const EVENTS: &str = "events/";
const LEASES: &str = "leases/";
/// The server's own keys that a restore does not need.
const BOOKKEEPING: [&str; 3] = [ATTRIBUTION_KEY, PURGE_KEY, "deprecatedrequests"];

/// One event of a watch with `prev_kv`, not decrypted.
#[derive(Clone, Debug, Default)]
pub struct StoreChange {
    /// The full key.
    pub key: Bytes,
    /// The revision of the change.
    pub revision: i64,
    /// Whether the key was created at that revision.
    pub is_creation: bool,
    /// Whether the new or the previous value is attached to a lease of the store.
    pub is_leased: bool,
    /// The `mod_revision` of the previous value, or 0.
    pub previous_revision: i64,
    /// A deletion has no `after`.
    pub values: Values,
}

/// The keys below one `--etcd-prefix`.
#[derive(Clone, Debug)]
pub struct Keys {
    prefix: String,
}

impl Keys {
    /// `etcd_prefix` is `/registry`, with or without its slashes.
    pub fn new(etcd_prefix: &str) -> Self {
        Self { prefix: format!("/{}/", etcd_prefix.trim_matches('/')) }
    }

    /// What all recorded keys begin with. It ends in a slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Whether a write of this key carries an attribution. Events carry none, and neither do updates of Leases.
    pub fn is_attributed(&self, key: &str, action: Action) -> bool {
        let Some(path) = key.strip_prefix(&self.prefix) else { return false };
        let is_renewal = action == Action::Update && path.starts_with(LEASES);
        !is_renewal && !path.starts_with(EVENTS)
    }

    /// The records of `changes`, which are whole revisions in order.
    ///
    /// A revision without attribution gets the time of the next one that has it, or else `observed`: a time by which all of
    /// `changes` had been committed. So an estimate is never too early.
    pub fn records(&self, changes: &[StoreChange], observed: Timestamp) -> Vec<Record> {
        let mut records = Vec::new();
        let mut time = observed;

        for revision in changes.chunk_by(|one, next| one.revision == next.revision).rev() {
            let author = self.attribution(revision).map(|attribution| {
                time = attribution.time;
                Arc::new(attribution.author)
            });

            for change in revision.iter().rev() {
                let Some((key, action)) = self.subject(change, author.is_some()) else { continue };
                let (previous_revision, values) = match action {
                    Action::Purge => (0, Values::default()),
                    _ => (change.previous_revision, change.values.clone()),
                };

                let (key, revision, author) = (key.to_owned(), change.revision, author.clone());
                let entry = Entry { revision, time, key, action, previous_revision, author, is_purged: false };
                records.push(Record { entry, values });
            }
        }

        records.reverse();
        records
    }

    fn path<'a>(&self, change: &'a StoreChange) -> Option<&'a [u8]> {
        change.key.strip_prefix(self.prefix.as_bytes())
    }

    fn attribution(&self, revision: &[StoreChange]) -> Option<Attribution> {
        let put = revision.iter().find(|change| self.path(change) == Some(ATTRIBUTION_KEY.as_bytes()))?;
        Attribution::decode(put.values.after.as_ref()?).ok()
    }

    /// The key and the action to record, if any.
    fn subject<'a>(&self, change: &'a StoreChange, has_author: bool) -> Option<(&'a str, Action)> {
        let key = str::from_utf8(&change.key).ok()?;
        let path = key.strip_prefix(&self.prefix)?;
        if path == PURGE_KEY {
            return Some((str::from_utf8(change.values.after.as_ref()?).ok()?, Action::Purge));
        }

        let action = match change.values.after {
            None => Action::Delete,
            Some(_) if change.is_creation => Action::Create,
            Some(_) => Action::Update,
        };
        let is_renewal = action == Action::Update && path.starts_with(LEASES) && !has_author;
        let is_dropped = is_renewal || change.is_leased || path.starts_with(EVENTS) || BOOKKEEPING.contains(&path);
        (!is_dropped).then_some((key, action))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Author;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn put(revision: i64, path: &str, value: impl Into<Bytes>) -> StoreChange {
        let values = Values { before: None, after: Some(value.into()) };
        StoreChange { key: format!("/registry/{path}").into(), revision, values, ..StoreChange::default() }
    }

    fn attribution(revision: i64, second: i64) -> StoreChange {
        let author = Author { user: "alice".into(), ..Author::default() };
        put(revision, ATTRIBUTION_KEY, Attribution { time: at(second), author }.encode())
    }

    fn recorded(changes: &[StoreChange]) -> Vec<String> {
        let line = |Record { entry, .. }: Record| {
            let user = entry.author.as_ref().map_or("?", |author| &author.user);
            format!("{} {} {user} {:?} {}", entry.revision, entry.time.as_second(), entry.action, entry.key)
        };
        Keys::new("/registry").records(changes, at(99)).into_iter().map(line).collect()
    }

    #[test]
    fn a_transaction_shares_its_author_and_others_get_the_next_known_time() {
        let changes = [
            put(1, "configmaps/a/x", "1"),
            StoreChange { is_creation: true, ..put(2, "services/specs/a/x", "1") },
            attribution(2, 20),
            put(2, "ranges/servicenodeports", "1"),
            StoreChange { values: Values::default(), ..put(3, "configmaps/a/x", "") },
        ];
        let expected = [
            "1 20 ? Update /registry/configmaps/a/x",
            "2 20 alice Create /registry/services/specs/a/x",
            "2 20 alice Update /registry/ranges/servicenodeports",
            "3 99 ? Delete /registry/configmaps/a/x",
        ];
        assert_eq!(recorded(&changes), expected);
    }

    #[test]
    fn events_renewals_leased_keys_and_bookkeeping_are_dropped() {
        let changes = [
            put(1, "events/a/x", "1"),
            put(2, "leases/a/x", "1"),
            StoreChange { is_leased: true, ..put(3, "masterleases/10.0.0.1", "1") },
            put(4, "deprecatedrequests", "1"),
            put(5, "leases/a/x", "2"),
            attribution(5, 50),
        ];
        assert_eq!(recorded(&changes), ["5 50 alice Update /registry/leases/a/x"]);
    }

    #[test]
    fn a_purge_is_recorded_under_the_key_that_it_names() {
        let changes = [put(1, PURGE_KEY, "/registry/secrets/a/x"), attribution(1, 10)];
        assert_eq!(recorded(&changes), ["1 10 alice Purge /registry/secrets/a/x"]);
    }

    #[test]
    fn only_events_and_updates_of_leases_lack_an_attribution() {
        let keys = Keys::new("registry/");
        assert!(keys.is_attributed("/registry/pods/a/x", Action::Update));
        assert!(keys.is_attributed("/registry/leases/a/x", Action::Delete));
        assert!(!keys.is_attributed("/registry/leases/a/x", Action::Update));
        assert!(!keys.is_attributed("/registry/events/a/x", Action::Create));
    }
}
