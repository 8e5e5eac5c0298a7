//! The writer thread.

use std::{
    collections::VecDeque,
    io::ErrorKind,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use xebec_failpoints::{Failpoint, is_enabled};

use crate::{
    commit_hint::CommitHint,
    direct::BLOCK_BYTES,
    entry::LogEntry,
    error::LogError,
    files::{File, Files, Work},
    log::Shared,
    queue::{Command, Done},
    record::{self, HEADER_BYTES, PAYLOAD_BYTES_MAX},
    segment::{Segment, sync_dir},
    state_file::StateFile,
};

/// Bytes buffered before a write call, within one group commit.
const WRITE_BYTES_MAX: usize = 4 << 20;
/// The preallocation step, limited both in bytes and as a fraction of a segment: a few hundred small entries, and a few
/// milliseconds of disk time.
const PREPARED_BYTES_MAX: u64 = 1 << 20;
const PREPARED_SEGMENT_PART: u64 = 4;
/// The next step is preallocated once less than this fraction of a step is left.
const PREPARED_LEFT_PART: u64 = 4;
/// The write buffer is freed above this size, so that a burst does not pin memory.
const BUFFER_KEEP_BYTES: usize = 1 << 20;

pub(crate) struct Writer<E> {
    pub files: Arc<dyn Files>,
    pub dir: PathBuf,
    pub segment_bytes_max: u64,
    pub shared: Arc<Shared<E>>,
    pub facts: StateFile,
    /// Bytes of the active segment known to be on disk.
    pub synced_bytes: u64,
    /// The end of the active segment's preallocated zeros; at most its size if there are none. They never extend past
    /// the rotation point, so closed segments have none.
    pub prepared_bytes: u64,
    pub buffer: Vec<u8>,
    /// Offsets of the records in `buffer`.
    pub buffered: Vec<u32>,
    pub commit_hint: CommitHint,
    /// The index in the commit hint.
    pub hinted: u64,
}

impl<E: LogEntry> Work for Writer<E> {
    fn run(&mut self) {
        loop {
            let commands = self.shared.queue.take();
            if !self.execute_all(commands) {
                return;
            }
        }
    }

    fn run_queued(&mut self) -> bool {
        let commands = self.shared.queue.take_queued();
        self.execute_all(commands)
    }
}

impl<E: LogEntry> Writer<E> {
    /// Executes the commands in order; false when stopped or after a failed write.
    fn execute_all(&mut self, mut commands: VecDeque<Command<E>>) -> bool {
        while let Some(command) = commands.pop_front() {
            if matches!(command, Command::Stop) {
                if let Err(error) = self.hint().and_then(|()| self.trim()) {
                    tracing::warn!(%error, "failed to close the Raft log cleanly; the next start will recover it");
                }
                self.shared.queue.close("stopped");
                return false;
            }

            *self.shared.busy_since.lock() = Some(Instant::now());
            let done = self.execute(command, &mut commands);
            *self.shared.busy_since.lock() = None;
            if let Err(error) = done {
                tracing::error!(%error, "failed to write the Raft log");
                self.shared.queue.close(&error.to_string());
                return false;
            }
        }

        true
    }

    /// Executes one command. Consecutive queued appends share one fsync.
    fn execute(&mut self, command: Command<E>, rest: &mut VecDeque<Command<E>>) -> Result<(), LogError> {
        match command {
            Command::Append { entries, done } => {
                let mut dones = vec![done];
                let mut result = self.write(&entries);
                // Group commit: consecutive appends share one fsync.
                while result.is_ok()
                    && let Some(Command::Append { .. }) = rest.front()
                    && let Some(Command::Append { entries, done }) = rest.pop_front()
                {
                    dones.push(done);
                    result = self.write(&entries);
                }

                let result = result.and_then(|()| self.flush_durably());
                self.report(dones, result.clone());

                if self.buffer.capacity() > BUFFER_KEEP_BYTES {
                    self.buffer = Vec::new();
                }
                result.and_then(|()| self.hint()).and_then(|()| self.prepare())
            }
            Command::SaveVote { vote, done } => {
                self.facts.vote = Some(vote);
                self.finish(done, |writer| writer.facts.write(&*writer.files, &writer.dir))
            }
            Command::SetFloor { floor, done } => {
                self.facts.floor = floor;
                self.finish(done, |writer| writer.facts.write(&*writer.files, &writer.dir))
            }
            Command::TruncateFrom { index, done } => self.finish(done, |writer| writer.truncate_from(index)),
            Command::Purge { index, marker } => self.purge(index, marker),
            Command::Stop => Ok(()),
        }
    }

    /// Writes the latest commit hint. This runs here and not in the caller, because a write may block on the file
    /// system and Raft must not block.
    fn hint(&mut self) -> Result<(), LogError> {
        let committed = self.shared.state.lock().committed.clone();
        if let Some((index, marker)) = committed.filter(|(index, _)| *index != self.hinted) {
            self.commit_hint.write(index, &marker)?;
            self.hinted = index;
        }
        Ok(())
    }

    fn finish(&mut self, done: Done, work: impl FnOnce(&mut Self) -> Result<(), LogError>) -> Result<(), LogError> {
        let result = work(self);
        let told = result.clone();
        self.files.report(Box::new(move || done(told)));
        result
    }

    /// Runs the completion callbacks of appends.
    fn report(&self, dones: Vec<Done>, result: Result<(), LogError>) {
        let shared = self.shared.clone();
        let flushed = shared.state.lock().written_next();
        self.files.report(Box::new(move || {
            if result.is_ok() {
                let mut state = shared.state.lock();
                state.flushed_next = flushed.min(state.written_next());
            }
            for done in dones {
                done(result.clone());
            }
        }));
    }

    /// Encodes entries into the buffer, rotating and flushing as it fills.
    fn write(&mut self, entries: &[E]) -> Result<(), LogError> {
        for entry in entries {
            let index = entry.index();
            let (mut at, has_segment) = self.end_of_active();
            if !has_segment || at + self.buffer.len() as u64 >= self.segment_bytes_max {
                self.flush()?;
                self.rotate(index)?;
                at = self.end_of_active().0;
            } else if self.buffer.len() >= WRITE_BYTES_MAX {
                self.flush()?;
                at = self.end_of_active().0;
            }

            let start = self.buffer.len();
            self.buffer.resize(start + HEADER_BYTES, 0);
            let unstorable = |reason| LogError::Unstorable { index, reason };
            entry.encode(&mut self.buffer).map_err(unstorable)?;
            if self.buffer.len() - start > PAYLOAD_BYTES_MAX {
                return Err(unstorable(format!("more than {PAYLOAD_BYTES_MAX} bytes")));
            }

            record::seal(&mut self.buffer, start, index, self.synced_bytes);
            self.buffered.push((at + start as u64) as u32);
        }

        Ok(())
    }

    fn end_of_active(&self) -> (u64, bool) {
        let state = self.shared.state.lock();
        state.segments.back().map_or((0, false), |segment| (segment.size_bytes, true))
    }

    /// Writes and syncs the buffer, together with all earlier writes.
    fn flush_durably(&mut self) -> Result<(), LogError> {
        if let Some((file, path, at)) = self.active()
            && at == self.synced_bytes
            && !self.buffer.is_empty()
            && !is_enabled(Failpoint::SkipFsync)
        {
            let begun = Instant::now();
            if file.write_prepared(&self.buffer, at).map_err(LogError::io(&path))? {
                // The direct write is both the write and the sync.
                self.shared.writes.observe(begun.elapsed());
                self.shared.fsyncs.observe(begun.elapsed());
                self.note_flushed();
                self.synced_bytes = self.end_of_active().0;
                return Ok(());
            }
        }
        self.flush()?;
        self.sync()
    }

    /// Writes the buffer without syncing.
    fn flush(&mut self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let (file, path, at) = self.active().expect("write() made a segment");
        let begun = Instant::now();
        file.write_all_at(&self.buffer, at).map_err(LogError::io(&path))?;
        self.shared.writes.observe(begun.elapsed());
        self.note_flushed();
        Ok(())
    }

    /// Makes the buffer's records visible to readers in the last segment.
    fn note_flushed(&mut self) {
        self.shared.written_bytes.fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
        let mut state = self.shared.state.lock();
        let segment = state.segments.back_mut().expect("only this thread removes segments");
        segment.size_bytes += self.buffer.len() as u64;
        segment.offsets.append(&mut self.buffered);
        state.evict();
        self.buffer.clear();
    }

    /// The last segment's file, its path, and where its records end.
    fn active(&self) -> Option<(Arc<dyn File>, PathBuf, u64)> {
        let state = self.shared.state.lock();
        state.segments.back().map(|segment| (segment.file.clone(), segment.path.clone(), segment.size_bytes))
    }

    fn sync(&mut self) -> Result<(), LogError> {
        if let Some((file, path, size)) = self.active() {
            if !is_enabled(Failpoint::SkipFsync) {
                let begun = Instant::now();
                file.sync_data().map_err(LogError::io(&path))?;
                self.shared.fsyncs.observe(begun.elapsed());
            }
            self.synced_bytes = size;
        }
        Ok(())
    }

    /// Preallocates zeros when few are left. This runs after the last entries were acknowledged and before the next
    /// arrive. An fsync of 5 kB appended to a file took 140 microseconds of CPU time and 0.8 ms; over zeros it took 75
    /// and 0.4 (ext4 without a journal on a virtual disk).
    fn prepare(&mut self) -> Result<(), LogError> {
        let step = PREPARED_BYTES_MAX.min(self.segment_bytes_max / PREPARED_SEGMENT_PART);
        let Some((file, path, size)) = self.active() else { return Ok(()) };
        // Whole blocks allow direct I/O.
        let end = (size + step).next_multiple_of(step.clamp(1, BLOCK_BYTES as u64));
        let from = self.prepared_bytes.max(size);
        let to = end.min(self.segment_bytes_max);

        // The failpoint's entries would be synced with the zeros.
        if from - size >= step / PREPARED_LEFT_PART || to <= from || is_enabled(Failpoint::SkipFsync) {
            return Ok(());
        }

        let prepared = file.prepare(from, to);
        // If the disk is full, appends fall back to extending the file.
        self.prepared_bytes = to;
        match prepared {
            Err(error) if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                Err(LogError::io(&path)(error))
            }
            _ => Ok(()),
        }
    }

    /// Truncates unused preallocated space before the log is closed.
    fn trim(&mut self) -> Result<(), LogError> {
        if let Some((file, path, size)) = self.active()
            && self.prepared_bytes > size
        {
            file.set_len(size).and_then(|()| file.sync_all()).map_err(LogError::io(&path))?;
            self.prepared_bytes = size;
        }
        Ok(())
    }

    fn rotate(&mut self, first_index: u64) -> Result<(), LogError> {
        self.sync()?;
        let segment = Segment::create(&*self.files, &self.dir, first_index)?;
        self.synced_bytes = segment.size_bytes;
        self.prepared_bytes = segment.size_bytes;
        self.shared.state.lock().segments.push_back(segment);
        Ok(())
    }

    /// Removes entries from the end backward, so that a crash in between leaves no hole.
    fn truncate_from(&mut self, index: u64) -> Result<(), LogError> {
        // First, so that readers do not look for entries in removed segments.
        self.shared.state.lock().truncate_cache(index);

        loop {
            let removed = {
                let mut state = self.shared.state.lock();
                match state.segments.back_mut() {
                    None => break,
                    Some(segment) if segment.first_index < index => {
                        segment.truncate(index)?;
                        break;
                    }
                    Some(_) => state.segments.pop_back(),
                }
            };

            if let Some(segment) = removed {
                self.files.remove(&segment.path).map_err(LogError::io(&segment.path))?;
                sync_dir(&*self.files, &self.dir)?;
            }
        }

        let state = self.shared.state.lock();
        self.synced_bytes = state.segments.back().map_or(0, |segment| segment.size_bytes);
        self.prepared_bytes = self.synced_bytes;
        Ok(())
    }

    /// Records the purge, then removes the segments that lie wholly below it.
    fn purge(&mut self, index: u64, marker: Vec<u8>) -> Result<(), LogError> {
        // Record the purge first. Otherwise a crash would leave a log that seems to have lost segments.
        self.facts.purged = Some((index, marker));
        self.facts.write(&*self.files, &self.dir)?;

        let shared = self.shared.clone();
        self.files.report(Box::new(move || {
            let mut state = shared.state.lock();
            state.flushed_next = state.flushed_next.max(index + 1);
        }));

        let mut removed = Vec::new();
        {
            let mut state = self.shared.state.lock();
            while state.segments.front().is_some_and(|segment| segment.next_index() <= index + 1) {
                // The active segment stays, unless the next entry (index + 1) cannot follow its last one.
                if state.segments.len() == 1 && state.segments[0].next_index() == index + 1 {
                    break;
                }
                removed.extend(state.segments.pop_front());
            }
            if state.segments.is_empty() {
                self.synced_bytes = 0;
                self.prepared_bytes = 0;
            }
        }

        for segment in &removed {
            self.files.remove(&segment.path).map_err(LogError::io(&segment.path))?;
        }
        if !removed.is_empty() {
            sync_dir(&*self.files, &self.dir)?;
        }
        Ok(())
    }
}
