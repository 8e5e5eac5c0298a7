//! A simulated disk for the Raft log. It tracks what was written and what was synced, and can lose the difference.
//!
//! Operations run immediately but are stamped with their simulated time: a sync takes time and delays later operations.
//! Completions are held back until then. A crash undoes future operations, keeps what was synced, and treats the rest
//! arbitrarily: 512-byte sectors may be lost, directory changes persist in order, and lengths may exceed contents.
//!
//! On a full disk a write blocks until there is space (`ReservedFiles` in `store/raft/src/storage/reserve.rs`), and so
//! does everything after it. A crash before then leaves at most the first sectors of that write.

mod file;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use parking_lot::Mutex;
use xebec_store_log::{File, Files, Lock, Work};

use xebec_store_rng::SeededRng;

use crate::host_clock;

/// The unit of atomic writes.
const SECTOR_BYTES: u64 = 512;

/// The timestamp of operations that are waiting for space.
const NOT_BEFORE_SPACE: u64 = u64::MAX;

/// A disk's sync latency.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpeed {
    /// A sync takes at least this long.
    pub sync_micros_min: u64,
    /// And less than this.
    pub sync_micros_max: u64,
}

/// How a member ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The process died: what was written is there.
    Killed,
    /// The machine lost power: what was not synced may be gone.
    PowerLoss,
}

/// What a crash did to what was not synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Damage {
    /// Some of it was lost.
    pub torn: bool,
    /// Some of it is garbage, indistinguishable from corruption of synced data.
    pub garbage: bool,
}

#[derive(Debug, Clone, Default)]
struct Contents {
    now: Vec<u8>,
    durable: Vec<u8>,
}

#[derive(Debug)]
enum Op {
    Write { inode: u64, offset: u64, bytes: Vec<u8> },
    SetLen { inode: u64, length: u64 },
    Name { name: PathBuf, inode: Option<u64> },
    SyncFile(u64),
    SyncNames,
}

struct Inner {
    rng: SeededRng,
    speed: DiskSpeed,
    now_micros: u64,
    busy_until_micros: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    inodes: BTreeMap<u64, Contents>,
    next_inode: u64,
    /// What is not known to be durable, with the time it happens.
    journal: VecDeque<(u64, Op)>,
    news: VecDeque<(u64, Box<dyn FnOnce() + Send>)>,
    writer: Option<Box<dyn Work>>,
    /// Counts crashes; handles opened before a crash are invalid.
    life: u64,
    fail_syncs: bool,
    is_full: bool,
    syncs: u64,
    /// Where crashes left garbage: inode, offset, length.
    garbage: Vec<(u64, u64, usize)>,
}

/// The disk. Clones share it.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<Inner>>);

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    inode: u64,
    life: u64,
}

fn put(contents: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let start = offset as usize;
    let end = offset as usize + bytes.len();
    if contents.len() < end {
        contents.resize(end, 0);
    }
    contents[start..end].copy_from_slice(bytes);
}

fn name_of(path: &Path) -> PathBuf {
    path.file_name().map(PathBuf::from).unwrap_or_default()
}

fn missing() -> io::Error {
    io::Error::from(io::ErrorKind::NotFound)
}

impl Inner {
    fn at(&self) -> u64 {
        self.now_micros.max(self.busy_until_micros)
    }

    fn note(&mut self, op: Op) {
        if self.is_full && self.takes_space(&op) {
            self.busy_until_micros = NOT_BEFORE_SPACE;
        }
        let at = self.at();
        self.journal.push_back((at, op));
    }

    /// Overwrites need no space.
    fn takes_space(&self, op: &Op) -> bool {
        match op {
            Op::Write { inode, offset, bytes } => {
                let there = self.inodes.get(inode).map_or(0, |contents| contents.durable.len());
                *offset as usize + bytes.len() > there
            }
            Op::Name { inode, .. } => inode.is_some(),
            _ => false,
        }
    }

    fn sync(&mut self, op: Op) -> io::Result<()> {
        if self.fail_syncs {
            return Err(io::Error::other("input/output error (simulated)"));
        }
        let took = self.rng.within(self.speed.sync_micros_min, self.speed.sync_micros_max);
        self.busy_until_micros = self.at().saturating_add(took);
        host_clock::skip(Duration::from_micros(took));
        self.syncs += 1;
        self.note(op);
        Ok(())
    }

    fn file(&mut self, inode: u64, life: u64) -> io::Result<&mut Contents> {
        if life != self.life {
            return Err(io::Error::other("the machine has crashed"));
        }
        self.inodes.get_mut(&inode).ok_or_else(missing)
    }

    /// Reschedules the operations that waited for space, in order.
    fn go_on(&mut self) {
        let mut at = self.now_micros;
        let speed = self.speed;
        for (when, op) in self.journal.iter_mut().filter(|(when, _)| *when == NOT_BEFORE_SPACE) {
            if matches!(op, Op::SyncFile(_) | Op::SyncNames) {
                at += self.rng.within(speed.sync_micros_min, speed.sync_micros_max);
            }
            *when = at;
        }
        for (when, _) in self.news.iter_mut().filter(|(when, _)| *when == NOT_BEFORE_SPACE) {
            *when = at;
        }
        self.busy_until_micros = at;
    }

    /// The partial result of a write that is waiting for space: the sectors that fit.
    fn begun_write(&mut self) -> Option<Op> {
        let waiting = self.journal.iter().find(|(at, _)| *at == NOT_BEFORE_SPACE);
        let Some((_, Op::Write { inode, offset, bytes })) = waiting else { return None };
        let inode = *inode;
        let offset = *offset;
        // Sectors of the file, not of the write.
        let first = offset / SECTOR_BYTES;
        let last = (offset + bytes.len() as u64) / SECTOR_BYTES;
        let end = (first + self.rng.below((last - first + 1) as usize) as u64) * SECTOR_BYTES;
        let kept = end.saturating_sub(offset) as usize;
        let bytes = bytes[..kept].to_vec();
        (kept > 0).then_some(Op::Write { inode, offset, bytes })
    }

    /// Carries out what syncs have made durable by now.
    fn settle(&mut self) {
        let now = self.now_micros;
        while let Some(position) =
            self.journal.iter().position(|(at, op)| *at <= now && matches!(op, Op::SyncFile(_) | Op::SyncNames))
        {
            let Some((_, sync)) = self.journal.remove(position) else { return };

            let mut index = 0;
            let mut limit = position;
            while index < limit {
                let covered = match (&self.journal[index].1, &sync) {
                    (Op::Write { inode, .. } | Op::SetLen { inode, .. }, Op::SyncFile(synced)) => inode == synced,
                    (Op::Name { .. }, Op::SyncNames) => true,
                    _ => false,
                };

                if covered && let Some((_, op)) = self.journal.remove(index) {
                    self.make_durable(op);
                    limit -= 1;
                } else {
                    index += 1;
                }
            }
        }
    }

    fn make_durable(&mut self, op: Op) {
        match op {
            Op::Write { inode, offset, bytes } => {
                put(&mut self.inodes.entry(inode).or_default().durable, offset, &bytes);
            }
            Op::SetLen { inode, length } => {
                self.inodes.entry(inode).or_default().durable.resize(length as usize, 0);
            }
            Op::Name { name, inode: Some(inode) } => {
                self.durable_names.insert(name, inode);
            }
            Op::Name { name, inode: None } => {
                self.durable_names.remove(&name);
            }
            Op::SyncFile(_) | Op::SyncNames => {}
        }
    }

    /// Tears one unsynced write in a crash.
    fn tear(&mut self, inode: u64, offset: u64, bytes: &[u8], damage: &mut Damage) {
        let fate = self.rng.within(0, 4);
        let garbage = self.rng.per_million(30_000);

        let mut at = offset;
        let end = offset + bytes.len() as u64;
        while at < end {
            let next = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
            let keep = match fate {
                0 => false,
                1 => true,
                _ => self.rng.percent(50),
            };

            let piece = &bytes[(at - offset) as usize..(next - offset) as usize];
            let beyond = at >= self.inodes.entry(inode).or_default().durable.len() as u64;
            if keep {
                put(&mut self.inodes.entry(inode).or_default().durable, at, piece);
            } else if garbage && beyond {
                let noise: Vec<u8> = piece.iter().map(|_| self.rng.next() as u8).collect();
                put(&mut self.inodes.entry(inode).or_default().durable, at, &noise);
                damage.garbage = true;
                self.garbage.push((inode, at, noise.len()));
            } else if beyond && self.rng.percent(50) {
                // The length was persisted but the contents were not.
                put(&mut self.inodes.entry(inode).or_default().durable, at, &vec![0; piece.len()]);
                damage.torn = true;
            } else {
                damage.torn = true;
            }

            at = next;
        }
    }
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(rng: SeededRng, speed: DiskSpeed) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            rng,
            speed,
            now_micros: 0,
            busy_until_micros: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            inodes: BTreeMap::new(),
            next_inode: 1,
            journal: VecDeque::new(),
            news: VecDeque::new(),
            writer: None,
            life: 0,
            fail_syncs: false,
            is_full: false,
            syncs: 0,
            garbage: Vec::new(),
        })))
    }

    /// Lets the disk work until `now_micros`.
    pub fn advance(&self, now_micros: u64) {
        let (due, writer) = {
            let mut inner = self.0.lock();
            inner.now_micros = now_micros;
            inner.settle();
            let due = inner.news.iter().take_while(|(at, _)| *at <= now_micros).count();
            let due: Vec<_> = inner.news.drain(..due).collect();
            let writer = if inner.busy_until_micros <= now_micros { inner.writer.take() } else { None };
            (due, writer)
        };

        // Outside the lock: both come back to this disk.
        for (_, news) in due {
            news();
        }

        if let Some(mut writer) = writer
            && host_clock::frozen(|| writer.run_queued())
        {
            self.0.lock().writer = Some(writer);
        }
    }

    /// How long syncs take from now on.
    pub fn set_speed(&self, speed: DiskSpeed) {
        self.0.lock().speed = speed;
    }

    /// Makes syncs fail from now on, until the next crash.
    pub fn fail_syncs(&self) {
        self.0.lock().fail_syncs = true;
    }

    /// Makes the disk full until this is cleared or the member exits, which frees the space or the startup reserve.
    pub fn set_full(&self, is_full: bool) {
        let mut inner = self.0.lock();
        inner.is_full = is_full;
        if !is_full && inner.busy_until_micros == NOT_BEFORE_SPACE {
            inner.go_on();
        }
    }

    /// Syncs done so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Simulates a crash and decides what survives.
    pub fn crash(&self, ending: Ending) -> Damage {
        let (writer, news, damage) = {
            let mut inner = self.0.lock();
            inner.settle();
            let now = inner.now_micros;
            let begun = inner.begun_write();
            let happened: Vec<Op> = std::mem::take(&mut inner.journal)
                .into_iter()
                .filter(|(at, _)| *at <= now)
                .map(|(_, op)| op)
                .chain(begun)
                .collect();

            let mut damage = Damage::default();
            inner.garbage.clear();
            // Names become durable in order, contents in any.
            let mut names_kept = match ending {
                Ending::Killed => happened.len(),
                Ending::PowerLoss => inner.rng.below(happened.len() + 1),
            };
            for op in happened {
                match op {
                    op if ending == Ending::Killed => inner.make_durable(op),
                    Op::Write { inode, offset, bytes } => inner.tear(inode, offset, &bytes, &mut damage),
                    op @ Op::SetLen { .. } => {
                        if inner.rng.percent(50) {
                            inner.make_durable(op);
                        }
                    }
                    op @ Op::Name { .. } => {
                        if names_kept > 0 {
                            names_kept -= 1;
                            inner.make_durable(op);
                        }
                    }
                    Op::SyncFile(_) | Op::SyncNames => {}
                }
            }

            inner.names = inner.durable_names.clone();
            let named: BTreeSet<u64> = inner.names.values().copied().collect();
            inner.inodes.retain(|inode, _| named.contains(inode));
            for contents in inner.inodes.values_mut() {
                contents.now = contents.durable.clone();
            }

            inner.life += 1;
            inner.fail_syncs = false;
            inner.is_full = false;
            inner.busy_until_micros = now;
            (inner.writer.take(), std::mem::take(&mut inner.news), damage)
        };

        // Outside the lock: both may hold files of this disk.
        drop((writer, news));
        damage
    }

    /// Flips a bit of synced data in the first or last needed segment of a stopped member. Returns the file and the
    /// offset.
    pub fn flip_bit(&self) -> Option<(PathBuf, u64)> {
        let mut inner = self.0.lock();
        let candidates: Vec<(PathBuf, u64)> = inner
            .names
            .iter()
            .filter(|(name, _)| {
                name.extension().is_some_and(|extension| extension == "seg") || name.as_os_str() == "state"
            })
            .filter(|(_, inode)| inner.inodes.get(inode).is_some_and(|contents| !contents.now.is_empty()))
            .map(|(name, inode)| (name.clone(), *inode))
            .collect();
        if candidates.is_empty() {
            return None;
        }

        let (name, inode) = inner.rng.pick(&candidates).clone();
        // Preallocated zeros are not data.
        let length = inner.inodes.get(&inode)?.now.iter().rposition(|byte| *byte != 0)? as u64 + 1;
        let offset = inner.rng.within(0, length);
        let bit = inner.rng.below(8);

        let contents = inner.inodes.get_mut(&inode)?;
        contents.now[offset as usize] ^= 1 << bit;
        contents.durable = contents.now.clone();
        Some((name, offset))
    }

    /// Turns the garbage of the last crashes into sectors that were never written.
    pub fn clean_garbage(&self) {
        let mut inner = self.0.lock();
        for (inode, offset, length) in std::mem::take(&mut inner.garbage) {
            if let Some(contents) = inner.inodes.get_mut(&inode) {
                put(&mut contents.durable, offset, &vec![0; length]);
                contents.now = contents.durable.clone();
            }
        }
    }

    /// All that is on the disk, to be put back by [`SimDisk::restore`].
    #[must_use]
    pub fn backup(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let inner = self.0.lock();
        let contents = |inode: &u64| inner.inodes.get(inode).map(|contents| contents.now.clone()).unwrap_or_default();
        inner.names.iter().map(|(name, inode)| (name.clone(), contents(inode))).collect()
    }

    /// Puts back what [`SimDisk::backup`] took, while the member is down.
    pub fn restore(&self, backup: Vec<(PathBuf, Vec<u8>)>) {
        let mut inner = self.0.lock();
        inner.names.clear();
        inner.inodes.clear();
        inner.journal.clear();
        for (name, bytes) in backup {
            let inode = inner.next_inode;
            inner.next_inode += 1;
            inner.names.insert(name, inode);
            inner.inodes.insert(inode, Contents { now: bytes.clone(), durable: bytes });
        }
        inner.durable_names = inner.names.clone();
    }

    fn opened(&self, inode: u64, life: u64) -> Arc<dyn File> {
        Arc::new(SimFile { disk: self.clone(), inode, life })
    }
}

impl Files for SimDisk {
    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.0.lock().names.keys().map(|name| dir.join(name)).collect())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inner = self.0.lock();
        let inode = inner.names.get(&name_of(path)).ok_or_else(missing)?;
        Ok(inner.inodes.get(inode).ok_or_else(missing)?.now.clone())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut inner = self.0.lock();
        let name = name_of(path);

        let inode = match inner.names.get(&name).copied() {
            Some(inode) => {
                inner.inodes.entry(inode).or_default().now.clear();
                inner.note(Op::SetLen { inode, length: 0 });
                inode
            }
            None => {
                let inode = inner.next_inode;
                inner.next_inode += 1;
                inner.inodes.insert(inode, Contents::default());
                inner.names.insert(name.clone(), inode);
                inner.note(Op::Name { name, inode: Some(inode) });
                inode
            }
        };

        Ok(self.opened(inode, inner.life))
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        let known = {
            let inner = self.0.lock();
            inner.names.get(&name_of(path)).map(|inode| (*inode, inner.life))
        };
        match known {
            Some((inode, life)) => Ok(self.opened(inode, life)),
            None if create => self.create(path),
            None => Err(missing()),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        let from = name_of(from);
        let to = name_of(to);
        let inode = inner.names.remove(&from).ok_or_else(missing)?;
        inner.names.insert(to.clone(), inode);
        // The new name first: a crash may leave both, never neither.
        inner.note(Op::Name { name: to, inode: Some(inode) });
        inner.note(Op::Name { name: from, inode: None });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        let name = name_of(path);
        inner.names.remove(&name).ok_or_else(missing)?;
        inner.note(Op::Name { name, inode: None });
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        self.0.lock().sync(Op::SyncNames)
    }

    fn lock(&self, _path: &Path) -> io::Result<Option<Lock>> {
        Ok(Some(Box::new(())))
    }

    fn start(&self, writer: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>> {
        self.0.lock().writer = Some(writer);
        Ok(None)
    }

    fn report(&self, news: Box<dyn FnOnce() + Send>) {
        let mut inner = self.0.lock();
        let at = inner.at();
        inner.news.push_back((at, news));
    }
}
