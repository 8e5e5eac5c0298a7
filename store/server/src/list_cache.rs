//! Cache of encoded responses to frequently repeated list requests.
//!
//! Many clients list the same prefix: every replica of a controller, and every starting API server. A list is cached on
//! its second request, and served for as long as the event log shows no change in its range. Writes pay nothing for
//! this; a list that the event log cannot confirm is read again.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use xebec_store_core::{KeyRange, Range, Revision};

/// Limits on the bytes of one list, the bytes of all lists, and their number.
const LIST_BYTES_MAX: usize = 1 << 20;
const BYTES_MAX: usize = 8 << 20;
const LISTS_MAX: usize = 64;
/// Maximum remembered ranges that were requested once.
const ASKED_MAX: usize = 64;
/// Maximum revisions scanned to validate a cached list. Beyond that, reading it again is as fast.
const REVISIONS_MAX: i64 = 1_024;

/// A cached list and the revisions at which it is valid.
struct List {
    range: Range,
    from: Revision,
    through: Revision,
    body: Bytes,
}

impl List {
    /// Whether too many revisions have passed since its last use for it to be validated.
    fn is_outdated(&self, revision: Revision) -> bool {
        revision.0 - self.through.0 > REVISIONS_MAX
    }
}

#[derive(Default)]
struct Lists {
    /// Most recently used first.
    kept: VecDeque<List>,
    bytes: usize,
    asked: VecDeque<Range>,
}

/// The list cache of a server.
#[derive(Default)]
pub(crate) struct ListCache(Mutex<Lists>);

/// Whether a range is cacheable: several keys, at the current revision.
fn is_list(range: &Range) -> bool {
    !matches!(range.range, KeyRange::Key(_)) && range.revision.0 <= 0
}

impl ListCache {
    /// The cached response body for `range` at `revision`. `is_unchanged` confirms that a range has not changed between
    /// two revisions (see [`EventLog::has_changed`](xebec_store_core::EventLog::has_changed)).
    pub fn find(
        &self,
        range: &Range,
        revision: Revision,
        is_unchanged: impl FnOnce(&KeyRange, Revision, Revision) -> bool,
    ) -> Option<Bytes> {
        if !is_list(range) {
            return None;
        }

        let mut lists = self.0.lock();
        let at = lists.kept.iter().position(|list| list.range == *range)?;
        let list = &mut lists.kept[at];

        if revision < list.from {
            return None;
        }
        if revision > list.through {
            if list.is_outdated(revision) || !is_unchanged(&range.range, list.through, revision) {
                return None;
            }
            list.through = revision;
        }

        let body = list.body.clone();
        // Move up one position only, so that a single use does not displace hot entries.
        if at > 0 {
            lists.kept.swap(at, at - 1);
        }
        Some(body)
    }

    /// Caches a response body read at `revision`, if the range was requested before.
    pub fn offer(&self, range: &Range, revision: Revision, body: &Bytes) {
        if !is_list(range) || body.len() > LIST_BYTES_MAX {
            return;
        }

        let mut lists = self.0.lock();
        // Cache a list only from its second request, so that one-off lists evict nothing.
        if !lists.asked.contains(range) {
            lists.asked.push_front(range.clone());
            lists.asked.truncate(ASKED_MAX);
            return;
        }

        if let Some(at) = lists.kept.iter().position(|list| list.range == *range)
            && let Some(old) = lists.kept.remove(at)
        {
            lists.bytes -= old.body.len();
        }
        lists.bytes += body.len();
        lists.kept.push_front(List { range: range.clone(), from: revision, through: revision, body: body.clone() });

        while (lists.bytes > BYTES_MAX || lists.kept.len() > LISTS_MAX)
            && let Some(old) = lists.kept.pop_back()
        {
            lists.bytes -= old.body.len();
        }
    }

    /// Evicts the lists that are outdated at `revision`.
    pub fn forget_outdated(&self, revision: Revision) {
        let mut lists = self.0.lock();
        lists.kept.retain(|list| !list.is_outdated(revision));
        lists.bytes = lists.kept.iter().map(|list| list.body.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use xebec_store_core::{Applied, Command, EventLog, EventLogOptions, MemoryStore, Put, ReadView, apply};

    use super::*;

    fn put(store: &mut MemoryStore, events: &mut EventLog, key: &'static str) {
        let put = Put { key: key.into(), ..Put::default() };
        let mut applied: Applied = apply(&*store, &Command::Put(put)).unwrap();
        store.commit(&applied);
        events.append(&mut applied);
    }

    #[test]
    fn a_list_is_cached_from_its_second_request_until_it_changes() {
        let mut store = MemoryStore::default();
        let mut events = EventLog::new(EventLogOptions::default(), store.current_revision());
        let lists = ListCache::default();
        let range = Range::new(KeyRange::prefix(b"a/"));
        let body = Bytes::from_static(b"body");
        let find = |revision: Revision, events: &EventLog| {
            lists.find(&range, revision, |range, after, through| {
                events.has_changed(range, after, through) == Some(false)
            })
        };

        put(&mut store, &mut events, "a/1");
        lists.offer(&range, Revision(2), &body);
        assert_eq!(find(Revision(2), &events), None);

        lists.offer(&range, Revision(2), &body);
        assert_eq!(find(Revision(2), &events), Some(body.clone()));

        put(&mut store, &mut events, "b/1");
        assert_eq!(find(Revision(3), &events), Some(body.clone()));
        // A reader with an older view gets the same list, unless the view predates the list.
        assert_eq!((find(Revision(2), &events), find(Revision(1), &events)), (Some(body.clone()), None));
        // The event log does not have this revision yet.
        assert_eq!(find(Revision(4), &events), None);

        put(&mut store, &mut events, "a/1");
        assert_eq!((find(Revision(4), &events), find(Revision(3), &events)), (None, Some(body)));
    }

    #[test]
    fn the_cache_is_bounded() {
        let lists = ListCache::default();
        let body = Bytes::from(vec![0; LIST_BYTES_MAX]);
        let range = |number: u8| Range::new(KeyRange::prefix(&[number]));
        for number in 0..20 {
            lists.offer(&range(number), Revision(1), &body);
            lists.offer(&range(number), Revision(1), &body);
        }
        let kept = (0..20).filter(|number| lists.find(&range(*number), Revision(1), |_, _, _| true).is_some());
        assert_eq!(kept.count(), BYTES_MAX / LIST_BYTES_MAX);
        lists.offer(&range(30), Revision(1), &Bytes::from(vec![0; LIST_BYTES_MAX + 1]));
        assert_eq!(lists.0.lock().bytes, BYTES_MAX);
    }

    #[test]
    fn outdated_lists_are_evicted() {
        let lists = ListCache::default();
        let ranges = [b"a/", b"b/"].map(|prefix| Range::new(KeyRange::prefix(prefix)));
        for range in ranges.iter().chain(&ranges) {
            lists.offer(range, Revision(1), &Bytes::from_static(b"body"));
        }
        // One is asked for again later.
        let later = Revision(REVISIONS_MAX);
        assert!(lists.find(&ranges[1], later, |_, _, _| true).is_some());
        lists.forget_outdated(Revision(REVISIONS_MAX + 2));
        let is_kept = |range| lists.find(range, later, |_, _, _| true).is_some();
        assert_eq!(ranges.each_ref().map(is_kept), [false, true]);
        assert_eq!(lists.0.lock().bytes, b"body".len());
    }
}
