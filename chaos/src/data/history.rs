//! The file to which the run and its pods append their events, and the checker that follows it.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result};
use xebec_chaos_core::data::{Checker, Event};

pub(super) const FILE_NAME: &str = "history.jsonl";

pub(super) struct History {
    /// Pods mount it.
    pub(super) dir: PathBuf,
    writer: File,
    reader: Mutex<Reader>,
}

struct Reader {
    file: File,
    /// What was read, and has not been checked.
    unchecked: Vec<u8>,
    checker: Checker,
}

impl History {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let path = dir.join(FILE_NAME);
        fs::create_dir_all(dir)?;
        let writer = File::options().create_new(true).append(true).open(&path);
        let writer = writer.with_context(|| format!("failed to create {}", path.display()))?;

        let reader = Reader { file: File::open(&path)?, unchecked: Vec::new(), checker: Checker::default() };
        Ok(Self { dir: dir.to_owned(), writer, reader: Mutex::new(reader) })
    }

    /// One write for each line, so that those of the pods do not interleave with it.
    pub(super) fn record(&self, event: &Event) -> Result<()> {
        let line = serde_json::to_string(event)? + "\n";
        (&self.writer).write_all(line.as_bytes()).context("failed to write the history")
    }

    /// Checks the new events, and then asks the checker. A violation stays the result of every later call.
    pub(super) fn check<T>(&self, ask: impl FnOnce(&Checker) -> T) -> Result<T> {
        let mut reader = self.reader.lock().unwrap_or_else(PoisonError::into_inner);
        let Reader { file, unchecked, checker } = &mut *reader;
        file.read_to_end(unchecked).context("failed to read the history")?;

        while let Some(end) = unchecked.iter().position(|byte| *byte == b'\n') {
            let line = &unchecked[..end];
            let event = serde_json::from_slice(line)
                .with_context(|| format!("invalid line in the history: {}", String::from_utf8_lossy(line)))?;

            // On a copy, since an event that is applied twice may not show its violation again.
            let mut next = checker.clone();
            next.apply(event).context("VIOLATED")?;
            *checker = next;
            unchecked.drain(..=end);
        }
        Ok(ask(checker))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_once_it_is_whole_and_a_violation_stays() {
        let dir = tempfile::tempdir().unwrap();
        let history = History::create(dir.path()).unwrap();
        history.record(&Event::Wrote { database: "a".into(), pod: "p".into(), row: 1 }).unwrap();
        history.record(&Event::Starting { database: "a".into(), pod: "p".into() }).unwrap();

        (&history.writer).write_all(br#"{"event":"found","database":"a","pod":"p","#).unwrap();
        assert_eq!(history.check(|checker| checker.rows_by("p")).unwrap(), 1);

        (&history.writer).write_all(b"\"rows\":0,\"foreign\":\"\"}\n").unwrap();
        for _ in 0..2 {
            let error = history.check(|_| ()).unwrap_err();
            assert_eq!(format!("{error:#}"), "VIOLATED: the pod p of a started on an empty directory");
        }
    }
}
