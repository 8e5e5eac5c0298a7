//! How many keys lie between fences, so that the count of a large range is a sum.
//!
//! etcd answers every Range with the exact count of its whole range, whatever the limit, and has all keys in memory for
//! that. Here they are on disk, each beside its value: going through 20 GB takes two minutes, and for a transaction with
//! a put and a Range every member does it while it applies, with all other writes waiting. So the keyspace is cut into
//! blocks of some thousand keys, and of each block the first key and the number of keys are in memory. A count adds up
//! the blocks that lie in its range, and goes through keys at the two ends only.
//!
//! Commits keep the numbers exact: keys that are new or deleted change one, and those that are written again none. After
//! a start the blocks are counted in the background, from the first key on, and later those are cut that have grown
//! ([`Keyspace::count_block`]). Nothing of it is on disk, and a checkpoint comes with a database, and so with fences, of
//! its own.

use std::task::{Context, Poll};

use bytes::Bytes;
use parking_lot::Mutex;
use xebec_store_core::{Applied, KeyRange, Revision, Write};

use crate::counts::{self, CHANGES_MAX};
use crate::database::Database;
use crate::options::Column;
use crate::{DiskError, Keyspace, View};

/// Keys of a block when it is made; it is cut when it has more than twice as many. Whoever counts a range goes through
/// part of one block at each of its ends, and twenty million keys have ten thousand fences: about a megabyte.
const BLOCK_KEYS: u64 = 2_048;

/// Bytes of keys and values after which a count pauses, wherever it is: values are read with their keys, and may be large.
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// Times that a count is carried on to what was committed meanwhile, before it is given up. Each time takes less than
/// the one before, and so less is committed meanwhile.
const CATCH_UP_ROUNDS_MAX: usize = 16;

/// The fences of one database.
pub(crate) struct CountIndex(Mutex<Inner>);

/// Invariant: every block has as many keys at revision `at` as its fence says. The writer carries them on with every
/// commit, before it publishes the view that shows it: so `at` is the newest revision that any view shows, or the next.
struct Inner {
    block_keys: u64,
    /// `None` while nothing was counted or committed since the database was opened.
    at: Option<Revision>,
    /// In order, and never empty: the first one stands before every key.
    blocks: Vec<Block>,
    /// Keys could not be read. Nobody tries again, and what was not counted stays so.
    is_given_up: bool,
}

/// Where a block begins; it ends at the next fence.
struct Block {
    start: Box<[u8]>,
    /// The keys in the block. `None` in the last one only, while that was not counted.
    keys: Option<u64>,
}

/// Consecutive keys that were counted.
struct Counted {
    start: Bytes,
    /// The key behind them; `None` if there is no end.
    end: Option<Bytes>,
    at: Revision,
    keys: u64,
}

/// The blocks that lie in a range as a whole.
pub(crate) struct Blocks {
    /// All of them together.
    pub(crate) range: KeyRange,
    pub(crate) keys: u64,
    /// The revision at which they have so many keys.
    pub(crate) at: Revision,
    /// Whether what else the range has lies in two blocks that were counted as well.
    pub(crate) is_nearly_all: bool,
}

impl Default for CountIndex {
    fn default() -> CountIndex {
        let index = Inner { block_keys: BLOCK_KEYS, at: None, blocks: nothing_counted(), is_given_up: false };
        CountIndex(Mutex::new(index))
    }
}

impl CountIndex {
    /// Follows what the writer has committed after revision `before`, before it is published. Whether a block is to be
    /// counted that was not before.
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
            // Something was written that nobody told, as a `Loader` does.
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

    /// The place of the block that `key` lies in.
    fn place(&self, key: &[u8]) -> Option<usize> {
        self.blocks.partition_point(|block| *block.start <= *key).checked_sub(1)
    }

    fn within(&self, range: &KeyRange) -> Option<Blocks> {
        let first = self.blocks.partition_point(|block| *block.start < **range.start());
        let behind = match range.end() {
            // The last block that begins before the end, or with it, is not in the range as a whole.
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

    /// The first block that was not counted or has too many keys, and how many of them to count at once.
    fn uncounted(&self) -> Option<(KeyRange, u64)> {
        if self.is_given_up {
            return None;
        }
        let is_uncounted = |block: &Block| block.keys.is_none_or(|keys| keys > 2 * self.block_keys);
        let place = self.blocks.iter().position(is_uncounted)?;
        Some((span(copy(&self.blocks[place]), self.blocks.get(place + 1).map(copy)), self.block_keys))
    }

    /// Takes over what was counted. If it was counted at another revision, nothing happens, and the error is the one it
    /// should have been.
    fn settle(&mut self, counted: &Counted) -> Result<(), Revision> {
        // As long as nobody has told of a commit, the database is at the revision that it was opened with.
        let at = *self.at.get_or_insert(counted.at);
        if at != counted.at {
            return Err(at);
        }
        self.cut(counted);
        Ok(())
    }

    /// Notes the keys of a block, or those at its front: then a fence comes behind them, and the others are the rest.
    fn cut(&mut self, counted: &Counted) {
        let Some(place) = self.place(&counted.start) else { return };
        if *self.blocks[place].start != *counted.start {
            // Another thread has moved the fences. What is still to be done is found again.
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

    /// Takes away fences between blocks that have few keys left. It is enough to look when there is a new one.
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

/// One block of all keys, not counted yet. It begins with the smallest key there can be: none is empty.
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
    /// Counts some thousand keys where that is still to be done, so that the count of a large range need not go through
    /// all of them. Call it from a thread that may block, whenever [`Keyspace::poll_uncounted`] is ready. Counts are
    /// exact whether or not anybody does.
    ///
    /// # Errors
    /// If the disk cannot be read. Then nothing more is counted before a checkpoint is installed, or the next start.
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

    /// Whether there are keys to count. If not, the task is woken when there are; only the one that asked last.
    pub fn poll_uncounted(&self, context: &mut Context<'_>) -> Poll<()> {
        // Before it looks, so that whoever leaves something to count after that finds whom to wake.
        *self.counting.lock() = Some(context.waker().clone());
        match self.view().database().count_index().0.lock().uncounted() {
            Some(_) => Poll::Ready(()),
            None => Poll::Pending,
        }
    }

    /// Wakes whoever counts keys.
    pub(crate) fn wake_counting(&self) {
        let waker = self.counting.lock().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Counts the first keys of a block for which that is to be done, past the cache.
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

/// Carries what was counted on to the revision that the fences are at, and hands it over. If more is written than can
/// be followed, it is left to the next call.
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
    /// So few that these keys fill many blocks.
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

    /// Replaces the keyspace by what it was before a last commit.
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
        /// A block is counted, and this committed before the fences hear of it.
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
        fn counts_are_exact_in_every_view_whatever_was_counted(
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
                        while keyspace.compact_step().unwrap() != CompactionStep::Done {}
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
    fn a_count_of_everything_is_a_sum_and_emptied_blocks_go() {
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
        // What is emptied is merged when a block is cut the next time.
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
    fn whoever_counts_is_woken_by_a_block_that_has_grown_and_by_another_database() {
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
