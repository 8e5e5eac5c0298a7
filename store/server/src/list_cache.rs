//! Lists that are asked for again and again, kept as they were encoded.
//!
//! Whoever lists a prefix is seldom alone: every replica of a controller does, and every API server that starts. A list that is asked for
//! a second time is kept, and answers from then on for as long as the event log shows that nothing in its range has changed. So
//! writes pay nothing for it, and what the event log cannot vouch for is read again.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use xebec_store_core::{KeyRange, Range, Revision};

/// Bytes of one list, of all, and how many there may be.
const LIST_BYTES_MAX: usize = 1 << 20;
const BYTES_MAX: usize = 8 << 20;
const LISTS_MAX: usize = 64;
/// Ranges that are remembered for having been asked for once.
const ASKED_MAX: usize = 64;
/// Revisions that are looked through for changes of a list. Where more have passed, reading is as quick.
const REVISIONS_MAX: i64 = 1_024;

/// A list and the revisions at which it was true.
struct List {
    range: Range,
    from: Revision,
    through: Revision,
    body: Bytes,
}

impl List {
    /// Whether it answers nobody any more, since too much has been written after it was asked for last.
    fn is_outdated(&self, revision: Revision) -> bool {
        revision.0 - self.through.0 > REVISIONS_MAX
    }
}

#[derive(Default)]
struct Lists {
    /// The latest used first.
    kept: VecDeque<List>,
    bytes: usize,
    asked: VecDeque<Range>,
}

/// The lists of a server.
#[derive(Default)]
pub(crate) struct ListCache(Mutex<Lists>);

/// Whether a range may be kept: several keys, at the present.
fn is_list(range: &Range) -> bool {
    !matches!(range.range, KeyRange::Key(_)) && range.revision.0 <= 0
}

impl ListCache {
    /// The body of the answer to `range` at `revision`, if it is here. `is_unchanged` vouches that nothing of a range has changed after
    /// one revision through another (see [`EventLog::has_changed`](xebec_store_core::EventLog::has_changed)).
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
        // A step towards the front, so that one use does not displace what is used often.
        if at > 0 {
            lists.kept.swap(at, at - 1);
        }
        Some(body)
    }

    /// Keeps the body of an answer that was read at `revision`, if it was asked for before.
    pub fn offer(&self, range: &Range, revision: Revision, body: &Bytes) {
        if !is_list(range) || body.len() > LIST_BYTES_MAX {
            return;
        }
        let mut lists = self.0.lock();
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

    /// Drops what answers nobody any more, now that writes have come as far as `revision`.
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
    fn a_list_is_kept_once_it_was_asked_for_twice_and_until_it_changes() {
        let mut store = MemoryStore::default();
        let mut events = EventLog::new(EventLogOptions::default(), store.current_revision());
        let (lists, range) = (ListCache::default(), Range::new(KeyRange::prefix(b"a/")));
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
        // A reader that holds an older view is told the same, one from before the list was read is not.
        assert_eq!((find(Revision(2), &events), find(Revision(1), &events)), (Some(body.clone()), None));
        // The event log has not heard of this revision yet.
        assert_eq!(find(Revision(4), &events), None);
        put(&mut store, &mut events, "a/1");
        assert_eq!((find(Revision(4), &events), find(Revision(3), &events)), (None, Some(body)));
    }

    #[test]
    fn lists_have_a_bound() {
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
    fn lists_that_answer_nobody_any_more_are_forgotten() {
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
