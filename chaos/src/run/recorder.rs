//! The recorder, which appends all observations to the history.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, BufWriter, ErrorKind, Read as _, Take, Write as _},
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Instant,
};

use xebec_chaos_core::{
    checks::undo::{ROUNDS_FILE, Round},
    history::{
        Event, Fault, FaultPhase, Header, Writer,
        settings::{self, RunSettings},
    },
    live::Live,
};

/// Writes the history of a run and counts along.
#[derive(Debug)]
pub struct Recorder {
    start: Instant,
    path: PathBuf,
    sink: Mutex<Sink>,
    processes: AtomicU32,
    /// Counters for the progress line.
    pub counts: Counts,
}

#[derive(Debug)]
struct Sink {
    writer: Writer<BufWriter<File>>,
    error: Option<io::Error>,
    live: Live,
    /// The begin events of the active faults.
    active: Vec<Fault>,
    /// When the others were healed, by id.
    healed: HashMap<u64, u64>,
}

/// What happened so far.
#[derive(Debug, Default)]
pub struct Counts {
    /// Answered.
    pub ok: AtomicU64,
    /// Refused.
    pub failed: AtomicU64,
    /// Unknown.
    pub unknown: AtomicU64,
    /// Nanoseconds: when the last operation was answered.
    pub last_answer: AtomicU64,
    /// Answers and events that were checked at once.
    pub checked: AtomicU64,
    /// Violations found at once.
    pub found: AtomicU64,
}

impl Recorder {
    /// Begins a history; its time 0 is now.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn create(path: &Path, header: &Header) -> io::Result<Self> {
        Self::begin(path, header, &RunSettings::default())
    }

    pub(super) fn begin(path: &Path, header: &Header, settings: &RunSettings) -> io::Result<Self> {
        let writer = settings::writer(BufWriter::new(File::create(path)?), header, settings)?;
        let sink =
            Mutex::new(Sink { writer, error: None, live: Live::default(), active: Vec::new(), healed: HashMap::new() });
        let path = path.to_owned();
        Ok(Self { start: Instant::now(), path, sink, processes: AtomicU32::new(0), counts: Counts::default() })
    }

    /// Nanoseconds since the start.
    pub fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// A process number of one's own.
    pub fn new_process(&self) -> u32 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a line. A failure to write is kept for [`Recorder::finish`], which fails with it.
    pub fn record(&self, event: &Event) {
        match event {
            Event::Ok { time, .. } => {
                self.counts.ok.fetch_add(1, Ordering::Relaxed);
                self.counts.last_answer.fetch_max(*time, Ordering::Relaxed);
            }
            Event::Fail { .. } => {
                self.counts.failed.fetch_add(1, Ordering::Relaxed);
            }
            Event::Info { .. } => {
                self.counts.unknown.fetch_add(1, Ordering::Relaxed);
            }
            _ => {}
        }

        let mut sink = self.sink.lock().expect("no recorder panics while it writes");
        match event {
            Event::Fault(fault) if fault.phase == FaultPhase::Begin => sink.active.push(fault.clone()),
            Event::Fault(fault) => {
                sink.active.retain(|begun| begun.id != fault.id);
                sink.healed.insert(fault.id, fault.time);
            }
            _ => {}
        }

        if let Some(wrong) = sink.live.see(event) {
            eprintln!("\nVIOLATED: {wrong}");
        }
        self.counts.checked.store(sink.live.looked_at(), Ordering::Relaxed);
        self.counts.found.store(sink.live.found(), Ordering::Relaxed);

        if let Err(error) = sink.writer.write(event) {
            sink.error.get_or_insert(error);
        }
    }

    /// Adds a round of the `undo` workload. A failure is kept as by [`Recorder::record`].
    pub(crate) fn record_round(&self, round: &Round) {
        let append = || -> io::Result<()> {
            let line = serde_json::to_string(round)? + "\n";
            File::options()
                .create(true)
                .append(true)
                .open(self.path.with_file_name(ROUNDS_FILE))?
                .write_all(line.as_bytes())
        };

        let mut sink = self.sink.lock().expect("no recorder panics while it writes");
        if let Err(error) = append() {
            sink.error.get_or_insert(error);
        }
    }

    /// The rounds up to now.
    pub(super) fn rounds_so_far(&self) -> io::Result<Vec<Round>> {
        let _no_writer = self.sink.lock().expect("no recorder panics while it writes");
        read_rounds(&self.path)
    }

    /// When a fault was healed, if it was.
    pub(crate) fn healed_at(&self, fault: u64) -> Option<u64> {
        self.sink.lock().expect("no recorder panics while it writes").healed.get(&fault).copied()
    }

    /// The faults under way, the latest last.
    pub(crate) fn active_faults(&self) -> Vec<Fault> {
        self.sink.lock().expect("no recorder panics while it writes").active.clone()
    }

    /// The history up to now, in whole lines.
    ///
    /// # Errors
    /// The file cannot be written or read.
    pub(super) fn so_far(&self) -> io::Result<Take<File>> {
        let file = File::open(&self.path)?;
        let mut sink = self.sink.lock().expect("no recorder panics while it writes");
        sink.writer.flush()?;
        // Nobody writes meanwhile; what comes later may end in the middle of a line.
        let length = file.metadata()?.len();
        Ok(file.take(length))
    }

    /// Everything is in the file.
    ///
    /// # Errors
    /// A line could not be written.
    pub fn finish(&self) -> io::Result<()> {
        let mut sink = self.sink.lock().expect("no recorder panics while it writes");
        match sink.error.take() {
            Some(error) => Err(error),
            None => sink.writer.flush(),
        }
    }
}

/// The rounds of the `undo` workload that lie beside a history, if any.
pub(super) fn read_rounds(history: &Path) -> io::Result<Vec<Round>> {
    match fs::read_to_string(history.with_file_name(ROUNDS_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        text => text?.lines().map(|line| serde_json::from_str(line).map_err(io::Error::from)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_that_overlap_are_told_apart() {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Recorder::create(&dir.path().join("history.jsonl"), &Header::default()).unwrap();
        let mark = |id: u64, phase, time| {
            let name = format!("f{id}");
            let detail = String::new();
            recorder.record(&Event::Fault(Fault { time, id, name, phase, detail }));
            recorder.active_faults().iter().map(|fault| fault.id).collect::<Vec<_>>()
        };
        assert_eq!(mark(1, FaultPhase::Begin, 10), [1]);
        assert_eq!(mark(2, FaultPhase::Begin, 20), [1, 2]);
        assert_eq!(mark(2, FaultPhase::End, 30), [1]);
        assert_eq!([1, 2].map(|fault| recorder.healed_at(fault)), [None, Some(30)]);
        assert!(mark(1, FaultPhase::End, 40).is_empty());
    }
}
