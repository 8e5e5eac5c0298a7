//! An in-memory index of key counts per block, so that counting a large range is a sum.
//!
//! etcd returns the exact count of the whole range with every Range, whatever the limit, using its in-memory key index.
//! Here keys are on disk beside their values. Scanning 20 GB takes two minutes, and for a transaction with a put and a
//! Range every member would scan during apply, blocking all other writes. So the keyspace is split into blocks of a few
//! thousand keys, and each block's first key and key count are kept in memory. A count sums the blocks inside its range
//! and scans only at the two ends.
//!
//! Commits keep the counts exact. After startup the blocks are counted in the background, in key order, and blocks that
//! grow are split later ([`Keyspace::count_block`]). The index is not persisted; an installed checkpoint starts with a
//! new one.

use std::task::{Context, Poll};

use bytes::Bytes;
use parking_lot::Mutex;
use xebec_store_core::{Applied, KeyRange, Revision, Write};

use crate::counts::{self, CHANGES_MAX};
use crate::database::Database;
use crate::options::Column;
use crate::{DiskError, Keyspace, View};

/// Keys in a new block; it is split at twice as many. A range count scans part of one block at each end. Twenty million
/// keys need ten thousand blocks: about a megabyte.
const BLOCK_KEYS: u64 = 2_048;

/// Bytes of keys and values after which a scan pauses. Values are read with their keys and may be large.
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// Attempts to catch a count up with concurrent commits. Each round is shorter than the last, so fewer commits arrive
/// during it.
const CATCH_UP_ROUNDS_MAX: usize = 16;

/// The count index of one database.
pub(crate) struct CountIndex(Mutex<Inner>);

/// Invariant: every block's count is exact at revision `at`. The writer updates the counts with every commit before it
/// publishes the view, so `at` is the newest visible revision or the next one.
struct Inner {
    block_keys: u64,
    /// `None` until the first count or commit after the database was opened.
    at: Option<Revision>,
    /// Sorted and never empty. The first block starts before every key.
    blocks: Vec<Block>,
    /// A read failed. There is no retry, and uncounted blocks stay uncounted.
    is_given_up: bool,
}

/// A block of keys; it ends where the next one starts.
struct Block {
    start: Box<[u8]>,
    /// The number of keys. `None` only for the last block, until it is counted.
    keys: Option<u64>,
}

/// Consecutive keys that were counted.
struct Counted {
    start: Bytes,
    /// The exclusive end; `None` if unbounded.
    end: Option<Bytes>,
    at: Revision,
    keys: u64,
}

/// The blocks entirely inside a range.
pub(crate) struct Blocks {
    /// Their combined range.
    pub(crate) range: KeyRange,
    pub(crate) keys: u64,
    /// The revision at which the count is exact.
    pub(crate) at: Revision,
    /// Whether the rest of the range lies in two blocks that are also counted.
    pub(crate) is_nearly_all: bool,
}

impl Default for CountIndex {
    fn default() -> CountIndex {
        let index = Inner { block_keys: BLOCK_KEYS, at: None, blocks: nothing_counted(), is_given_up: false };
        CountIndex(Mutex::new(index))
    }
}

impl CountIndex {
    /// Applies the writer's commits after revision `before`, ahead of their publication. Returns whether a block now
    /// needs counting.
    pub(crate) fn observe(&self, before: Revision, applied: &[Applied]) -> bool {
        self.0.lock().observe(before, applied)
    }

    /// The blocks in `range`, if there are any.
    pub(crate) fn within(&self, range: &KeyRange) -> Option<Blocks> {
        self.0.lock().within(range)
    }
}

impl Inner {
    fn observe(&mut self, before: Revision, applied: &[Applied]) -> bool {
        let Some(last) = applied.last() else { return false };
        let mut is_uncounted = false;
        if self.at.is_some_and(|at| at != before) {
            // A write bypassed the index, as a `Loader`'s does.
            self.blocks = nothing_counted();
            is_uncounted = true;
        }
        self.at = Some(last.revision);

        for write in applied.iter().flat_map(|applied| &applied.writes) {
            let (key, grown) = match write {
                Write::Put { kv, prev: None, .. } => (&kv.key, 1),
                Write::Delete { prev, .. } if prev.mod_revision.0 > 0 => (&prev.key, -1),
                _ => continue,
            };
            let Some(place) = self.place(key) else { continue };
            if let Some(keys) = &mut self.blocks[place].keys {
                *keys = keys.saturating_add_signed(grown);
                is_uncounted |= *keys > 2 * self.block_keys;
            }
        }

        is_uncounted
    }

    /// The index of the block that contains `key`.
    fn place(&self, key: &[u8]) -> Option<usize> {
        self.blocks.partition_point(|block| *block.start <= *key).checked_sub(1)
    }

    fn within(&self, range: &KeyRange) -> Option<Blocks> {
        let first = self.blocks.partition_point(|block| *block.start < **range.start());
        let behind = match range.end() {
            // The last block that starts at or before the end is not entirely inside the range.
            Some(end) => self.place(&end)?,
            None => self.blocks.partition_point(|block| block.keys.is_some()),
        };
        let blocks = self.blocks.get(first..behind).filter(|blocks| !blocks.is_empty())?;
        let next = self.blocks.get(behind);
        Some(Blocks {
            range: span(copy(&blocks[0]), next.map(copy)),
            keys: blocks.iter().filter_map(|block| block.keys).sum(),
            at: self.at?,
            is_nearly_all: next.is_none_or(|next| next.keys.is_some()),
        })
    }

    /// The first block that is uncounted or too large, and how many keys to count at once.
    fn uncounted(&self) -> Option<(KeyRange, u64)> {
        if self.is_given_up {
            return None;
        }
        let is_uncounted = |block: &Block| block.keys.is_none_or(|keys| keys > 2 * self.block_keys);
        let place = self.blocks.iter().position(is_uncounted)?;
        Some((span(copy(&self.blocks[place]), self.blocks.get(place + 1).map(copy)), self.block_keys))
    }

    /// Stores a count. If it was taken at another revision, nothing changes and the error is the required revision.
    fn settle(&mut self, counted: &Counted) -> Result<(), Revision> {
        // Until the first commit, the database is at the revision at which it was opened.
        let at = *self.at.get_or_insert(counted.at);
        if at != counted.at {
            return Err(at);
        }
        self.cut(counted);
        Ok(())
    }

    /// Records the count of a block, or of its first keys, in which case the block is split after them.
    fn cut(&mut self, counted: &Counted) {
        let Some(place) = self.place(&counted.start) else { return };
        if *self.blocks[place].start != *counted.start {
            // Another thread changed the block boundaries. Remaining work is found again later.
            return;
        }
        let block_end = self.blocks.get(place + 1).map(copy);
        if counted.end != block_end {
            let is_within = |end: &&Bytes| block_end.as_ref().is_none_or(|block_end| *end < block_end);
            let Some(end) = counted.end.as_ref().filter(is_within) else { return };
            let keys = self.blocks[place].keys.map(|keys| keys.saturating_sub(counted.keys));
            self.blocks.insert(place + 1, Block { start: Box::from(&**end), keys });
        }
        self.blocks[place].keys = Some(counted.keys);
        self.merge();
    }

    /// Merges adjacent blocks that have few keys left. Checking after each split is enough.
    fn merge(&mut self) {
        let keys_max = self.block_keys;
        self.blocks.dedup_by(|next, block| match (block.keys, next.keys) {
            (Some(keys), Some(more)) if keys + more <= keys_max => {
                block.keys = Some(keys + more);
                true
            }
            _ => false,
        });
    }
}

/// One uncounted block that covers all keys. It starts at the smallest possible key; the empty key is invalid.
fn nothing_counted() -> Vec<Block> {
    vec![Block { start: Box::from([0u8]), keys: None }]
}

fn copy(block: &Block) -> Bytes {
    Bytes::copy_from_slice(&block.start)
}

/// The keys from `start` up to `end`, or all of them.
pub(crate) fn span(start: Bytes, end: Option<Bytes>) -> KeyRange {
    match end {
        Some(end) => KeyRange::Span { start, end },
        None => KeyRange::From(start),
    }
}

impl Keyspace {
    /// Counts a few thousand keys for the index, so that large range counts need no full scan. Call it from a blocking
    /// thread whenever [`Keyspace::poll_uncounted`] is ready. Counts are exact even if it is never called.
    ///
    /// # Errors
    /// On a read error. Indexing then stops until a checkpoint is installed or the member restarts.
    pub fn count_block(&self) -> Result<(), DiskError> {
        let view = self.view();
        let settled = count_uncounted(&view).and_then(|counted| match counted {
            Some(counted) => settle(view.database(), counted),
            None => Ok(()),
        });
        if settled.is_err() {
            view.database().count_index().0.lock().is_given_up = true;
        }
        settled
    }

    /// Whether there are keys to count. If not, the most recent caller is woken when there are.
    pub fn poll_uncounted(&self, context: &mut Context<'_>) -> Poll<()> {
        // Register before checking, so that no wakeup is lost.
        *self.counting.lock() = Some(context.waker().clone());
        match self.view().database().count_index().0.lock().uncounted() {
            Some(_) => Poll::Ready(()),
            None => Poll::Pending,
        }
    }

    /// Wakes the counting task.
    pub(crate) fn wake_counting(&self) {
        let waker = self.counting.lock().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Counts the first keys of a block that needs it, bypassing the block cache.
fn count_uncounted(view: &View) -> Result<Option<Counted>, DiskError> {
    let found = view.database().count_index().0.lock().uncounted();
    let Some((block, keys_max)) = found else { return Ok(None) };

    let mut counted = Counted { start: block.start().clone(), end: block.end(), at: view.state().revision, keys: 0 };
    let mut iterator = view.iterate_once(Column::Current);
    iterator.seek(block.start());

    let mut bytes = 0;
    while let Some((key, value)) = iterator.item() {
        if block.is_behind(key) {
            break;
        }
        if counted.keys == keys_max || bytes > BLOCK_BYTES_MAX {
            counted.end = Some(Bytes::copy_from_slice(key));
            break;
        }

        counted.keys += 1;
        bytes += key.len() + value.len();
        iterator.next();
    }

    view.database().finished(&iterator)?;
    Ok(Some(counted))
}

/// Advances a count to the index's revision and stores it. If it cannot catch up with writes, the next call retries.
fn settle(database: &Database, mut counted: Counted) -> Result<(), DiskError> {
    for _ in 0..CATCH_UP_ROUNDS_MAX {
        let settled = database.count_index().0.lock().settle(&counted);
        let Err(now) = settled else { return Ok(()) };
        let range = span(counted.start.clone(), counted.end.clone());
        let Some(grown) = counts::growth(database, &range, counted.at, now, CHANGES_MAX)? else { return Ok(()) };
        counted.keys = counted.keys.saturating_add_signed(grown);
        counted.at = now;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use proptest::prelude::*;
    use xebec_store_core::{Command, DeleteRange, Op, Put, ReadView, Txn};

    use super::*;
    use crate::testing::commit;
    use crate::{CompactionStep, Options};

    const KEYS: u32 = 60;
    /// Small enough that these keys fill many blocks.
    const BLOCK_KEYS: u64 = 3;

    fn key(number: u32) -> Bytes {
        Bytes::from(format!("k{number:02}"))
    }

    fn put(number: u32) -> Put {
        Put { key: key(number), ..Put::default() }
    }

    fn puts(from: u32, count: u32) -> Command {
        let success = (from..from + count).map(|number| Op::Put(put(number))).collect();
        Command::Txn(Txn { success, ..Txn::default() })
    }

    fn delete(from: u32, count: u32) -> DeleteRange {
        DeleteRange { range: KeyRange::Span { start: key(from), end: key(from + count) }, prev_kv: false }
    }

    fn shrink_blocks(keyspace: &Keyspace) {
        keyspace.view().database().count_index().0.lock().block_keys = BLOCK_KEYS;
    }

    fn open(dir: &Path) -> Keyspace {
        let keyspace = Keyspace::open(&dir.join("keyspace"), Options::default()).unwrap();
        shrink_blocks(&keyspace);
        keyspace
    }

    /// Replaces the keyspace with its state before the last commit.
    fn replace(keyspace: &Keyspace, checkpoint_dir: &Path) {
        let checkpoint = keyspace.checkpoint(checkpoint_dir).unwrap();
        commit(keyspace, &[puts(0, KEYS / 2)]);
        keyspace.install_checkpoint(checkpoint_dir, &checkpoint).unwrap();
        shrink_blocks(keyspace);
    }

    fn go_through(view: &View, range: &KeyRange, at: Revision) -> u64 {
        let mut keys = 0;
        view.scan(range, at, &mut |_| {
            keys += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
        keys
    }

    fn assert_blocks_are_exact(view: &View) {
        let now = view.current_revision();
        let index = view.database().count_index().0.lock();
        for (place, block) in index.blocks.iter().enumerate() {
            let end = index.blocks.get(place + 1).map(copy);
            match block.keys {
                Some(keys) => {
                    assert_eq!(index.at, Some(now));
                    assert_eq!(keys, go_through(view, &span(copy(block), end), now), "from {:?}", block.start);
                }
                None => assert_eq!(end, None, "only the last block may be uncounted"),
            }
        }
    }

    #[derive(Clone, Debug)]
    enum Action {
        Commit(Vec<Command>),
        /// A block is counted, and this is committed before the count is stored.
        Count(Vec<Command>),
        Hold,
        Compact,
        Replace,
    }

    fn command() -> impl Strategy<Value = Command> {
        prop_oneof![
            3 => (0..KEYS).prop_map(|number| Command::Put(put(number))),
            2 => (0..KEYS, 1u32..30).prop_map(|(from, count)| puts(from, count)),
            2 => (0..KEYS, 1u32..30).prop_map(|(from, count)| Command::DeleteRange(delete(from, count))),
            // Deleted and put again at one revision.
            1 => (0..KEYS).prop_map(|number| {
                let success = vec![Op::DeleteRange(delete(number, 1)), Op::Put(put(number))];
                Command::Txn(Txn { success, ..Txn::default() })
            }),
        ]
    }

    fn action() -> impl Strategy<Value = Action> {
        prop_oneof![
            8 => prop::collection::vec(command(), 1..4).prop_map(Action::Commit),
            12 => prop::collection::vec(command(), 0..3).prop_map(Action::Count),
            3 => Just(Action::Hold),
            1 => Just(Action::Compact),
            1 => Just(Action::Replace),
        ]
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            (0..KEYS, 0..KEYS).prop_map(|(start, end)| KeyRange::Span { start: key(start), end: key(end) }),
            (0..KEYS).prop_map(|start| KeyRange::From(key(start))),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn counts_are_exact_in_every_view_at_any_indexing_progress(
            actions in prop::collection::vec((action(), range(), 0i64..12), 1..40),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let keyspace = open(dir.path());
            let mut held = Vec::new();

            for (number, (action, range, back)) in actions.into_iter().enumerate() {
                match action {
                    Action::Commit(commands) => commit(&keyspace, &commands),
                    Action::Count(commands) => {
                        let view = keyspace.view();
                        let counted = count_uncounted(&view).unwrap();
                        commit(&keyspace, &commands);
                        if let Some(counted) = counted {
                            settle(view.database(), counted).unwrap();
                        }
                    }
                    Action::Hold => held.push(keyspace.view()),
                    Action::Compact => {
                        commit(&keyspace, &[Command::Compact { revision: keyspace.view().current_revision() }]);
                        while keyspace.compact_step_pausing(|| {}).unwrap() != CompactionStep::Done {}
                    }
                    Action::Replace => replace(&keyspace, &dir.path().join(format!("checkpoint-{number}"))),
                }

                let now = keyspace.view();
                assert_blocks_are_exact(&now);
                for view in held.iter().chain([&now]) {
                    let newest = view.current_revision();
                    let past = Revision(newest.0 - back).max(view.compacted_revision()).max(Revision::EMPTY);
                    for (range, at) in [(&range, newest), (&range, past), (&KeyRange::all(), newest)] {
                        let expected = go_through(view, range, at);
                        prop_assert_eq!(view.count(range, at).unwrap(), expected, "{:?} at {}", range, at);
                    }
                }
            }
        }
    }

    #[test]
    fn full_count_is_a_sum_and_empty_blocks_are_merged() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = open(dir.path());

        let count_all = || {
            while count_uncounted(&keyspace.view()).unwrap().is_some() {
                keyspace.count_block().unwrap();
            }

            let view = keyspace.view();
            let blocks = view.database().count_index().within(&KeyRange::all()).unwrap();
            assert!(blocks.is_nearly_all);
            assert_eq!((blocks.range, blocks.at), (KeyRange::all(), view.current_revision()));
            let index = view.database().count_index().0.lock();
            assert!(index.blocks.iter().all(|block| block.keys.is_some_and(|keys| keys <= 2 * BLOCK_KEYS)));
            (blocks.keys, index.blocks.len())
        };

        commit(&keyspace, &[puts(0, KEYS)]);
        assert_eq!(count_all(), (60, 20));

        commit(&keyspace, &[Command::DeleteRange(delete(0, KEYS - 1))]);
        // Empty blocks are merged at the next split.
        commit(&keyspace, &[puts(KEYS, 10)]);
        assert_eq!(count_all().0, 11);
        assert!(count_all().1 <= 8);
    }

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Release);
        }
    }

    #[test]
    fn counting_task_is_woken_by_block_growth_and_by_a_new_database() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = open(dir.path());
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(Arc::clone(&woken));

        let count = || {
            while keyspace.poll_uncounted(&mut Context::from_waker(&waker)).is_ready() {
                keyspace.count_block().unwrap();
            }
        };
        let was_woken = || woken.0.swap(false, Ordering::AcqRel);

        count();
        commit(&keyspace, &[puts(0, 2)]);
        assert!(!was_woken(), "that is no more than a block may have");

        commit(&keyspace, &[puts(0, KEYS)]);
        assert!(was_woken());

        count();
        let checkpoint = keyspace.checkpoint(&dir.path().join("checkpoint")).unwrap();
        assert!(!was_woken());
        keyspace.install_checkpoint(&dir.path().join("checkpoint"), &checkpoint).unwrap();
        assert!(was_woken());

        count();
        assert!(keyspace.view().database().count_index().within(&KeyRange::all()).is_some());
    }
}
