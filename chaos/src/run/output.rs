//! Scans the logs of the processes under test for panics and restarted children, which clients may never notice.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use xebec_chaos_core::{
    checks::panics::CHILD_EXITED,
    history::{Event, Output},
};

use super::{Recorder, ticker::Ticker};

/// Polling interval.
const PAUSE: Duration = Duration::from_millis(500);
/// Marks the first line of a panic; the message is on the next line.
const PANICKED: &str = " panicked at ";

/// A log that grows.
struct Log {
    host: String,
    path: PathBuf,
    /// Bytes that were read.
    read: u64,
}

/// Records panics in the hosts' logs until it is dropped.
///
/// # Errors
/// The thread cannot be spawned.
pub(super) fn listen(recorder: &Arc<Recorder>, logs: Vec<(String, PathBuf)>) -> io::Result<Ticker> {
    let record = |recorder: &Recorder, host: &str, panic| {
        recorder.record(&Event::Output(Output { time: recorder.now(), host: host.to_owned(), panic }));
    };

    let mut logs: Vec<Log> = logs.into_iter().map(|(host, path)| Log { host, path, read: 0 }).collect();
    for log in &logs {
        record(recorder, &log.host, None);
    }

    let recorder = Arc::clone(recorder);
    Ticker::begin("output", PAUSE, move || {
        for log in &mut logs {
            let (panics, read) = match panics_after(&log.path, log.read) {
                Ok(found) => found,
                // A host that is away has no log; one that has returned begins a new one.
                Err(error) if error.kind() == io::ErrorKind::NotFound => (Vec::new(), 0),
                Err(error) => {
                    tracing::warn!(host = log.host, %error, "failed to read a host's log; will retry");
                    continue;
                }
            };

            log.read = read;
            for panic in panics {
                record(&recorder, &log.host, Some(panic));
            }
        }
    })
}

/// The panics logged after byte `read`, and the new offset.
fn panics_after(path: &Path, read: u64) -> io::Result<(Vec<String>, u64)> {
    let mut file = File::open(path)?;
    let read = if file.metadata()?.len() < read { 0 } else { read };
    file.seek(SeekFrom::Start(read))?;
    let mut new = Vec::new();
    file.read_to_end(&mut new)?;

    let mut panics = Vec::new();
    let mut taken = 0;
    // The offset counts raw bytes: lossy decoding changes a line's length.
    let mut lines = new.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")).peekable();
    while let Some(bytes) = lines.next() {
        let line = String::from_utf8_lossy(bytes);
        if line.contains(PANICKED) {
            // The message has not been written yet.
            let Some(message) = lines.peek() else { break };
            panics.push(format!("{} {}", line.trim(), String::from_utf8_lossy(message).trim()));
        } else if line.contains(CHILD_EXITED) {
            panics.push(line.trim().to_owned());
        }
        taken += bytes.len();
    }
    Ok((panics, read + taken as u64))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_panic_is_told_once_and_whole() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut read = 0;
        let mut after = |text: &str| {
            fs::write(file.path(), text).unwrap();
            let (panics, now) = panics_after(file.path(), read).unwrap();
            read = now;
            panics
        };
        assert!(after("started\nthread 'raft' panicked at a.rs:1:2:\n").is_empty());
        let told = "started\nthread 'raft' panicked at a.rs:1:2:\nlost\nstack";
        assert_eq!(after(told), ["thread 'raft' panicked at a.rs:1:2: lost"]);
        assert!(after(&format!("{told} backtrace\n")).is_empty());
        assert_eq!(after("thread 'x' panicked at b:\nanew\n"), ["thread 'x' panicked at b: anew"], "a new log");
    }

    #[test]
    fn invalid_utf8_does_not_move_the_offset_past_the_log() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"\xff\xff\n").unwrap();

        let (_, offset) = panics_after(file.path(), 0).unwrap();
        assert_eq!(offset, 3);
    }
}
