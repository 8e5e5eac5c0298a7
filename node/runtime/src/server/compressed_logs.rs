//! The records in a log's oldest files, which rotation has compressed.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Seek as _},
    path::PathBuf,
};

use flate2::read::GzDecoder;
use tokio::task::spawn_blocking;

/// Records that are decompressed at a time, so that a slow client holds no thread. containerd's have at most 16 KiB.
const BATCH_RECORDS_MAX: usize = 64;

pub(super) struct CompressedRecords(Box<dyn Iterator<Item = io::Result<Vec<u8>>> + Send>);

impl CompressedRecords {
    /// The records of these files in order, or only the `last` ones.
    pub(super) async fn open(paths: Vec<PathBuf>, last: Option<usize>) -> io::Result<Self> {
        let open = move || {
            let mut files = Vec::new();
            let mut count = 0;
            for path in paths.iter().rev() {
                if last.is_some_and(|last| count >= last) {
                    break;
                }
                let mut file = match File::open(path) {
                    // Rotation has deleted it, and all before it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                    file => file?,
                };

                if last.is_some() {
                    count = records(file.try_clone()?).try_fold(count, |count, record| record.map(|_| count + 1))?;
                    file.rewind()?;
                }
                files.push(file);
            }

            let skipped = last.map_or(0, |last| count.saturating_sub(last));
            Ok(Self(Box::new(files.into_iter().rev().flat_map(records).skip(skipped))))
        };
        spawn_blocking(open).await?
    }

    /// The next records without their newlines, and the rest; `None` at the end.
    pub(super) async fn next_batch(mut self) -> io::Result<Option<(Vec<Vec<u8>>, Self)>> {
        let read = move || {
            let batch: Vec<_> = self.0.by_ref().take(BATCH_RECORDS_MAX).collect::<io::Result<_>>()?;
            Ok((!batch.is_empty()).then_some((batch, self)))
        };
        spawn_blocking(read).await?
    }
}

fn records(file: File) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    BufReader::new(GzDecoder::new(file)).split(b'\n')
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    #[tokio::test]
    async fn all_records_or_the_last_ones_are_read_across_files() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["deleted", "older", "newer"].map(|name| dir.path().join(name));
        for (path, text) in paths[1..].iter().zip([b"a\nb\n", b"c\nd\n"]) {
            GzEncoder::new(File::create(path).unwrap(), Compression::fast()).write_all(text).unwrap();
        }

        for (last, expected) in [(None, "abcd"), (Some(9), "abcd"), (Some(3), "bcd"), (Some(1), "d"), (Some(0), "")] {
            let records = CompressedRecords::open(paths.to_vec(), last).await.unwrap();
            let read = records.next_batch().await.unwrap().map(|(batch, _)| batch.concat());
            assert_eq!(read.unwrap_or_default(), expected.as_bytes(), "{last:?}");
        }
    }
}
