//! Corrupts a value in a stopped member's files, as a failing disk would, and checks whether the member serves it.
//!
//! Both stores checksum their logs, which are left intact. The corruption is in the data that serves requests.

use std::{
    fs,
    io::{Seek as _, SeekFrom, Write as _},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use xebec_proto::etcdserverpb::{
    DefragmentRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, maintenance_client::MaintenanceClient,
};

use super::{bulk::Bulk, findings::Findings, trial::Side};
use crate::{
    line::Method,
    members::{MEMBERS, Members},
};

/// Keys beside the one whose value is altered, and bytes of a value: more than any side keeps in memory before it writes tables.
const KEYS: u64 = 40_000;
const VALUE_BYTES: usize = 1_000;
/// The key whose value is altered: it lies between the others.
const KEY: &str = "damage/000000002500x";
/// Incompressible, so that it appears verbatim in the files.
const VALUE: &[u8] = b"qZ7vK2mX9cT4wB8nL1rJ6hG3fD5sP0aY";
/// The byte of it that is altered, and into what.
const ALTERED_AT: usize = 16;
const ALTERED: u8 = b'#';
/// Directories of logs (etcd's and ours).
const LOGS: [&str; 2] = ["wal", "log"];
/// A member that has not responded by then counts as not serving.
const SERVE_LIMIT: Duration = Duration::from_secs(15);
/// Pause between two tries.
const TRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs the scenario.
///
/// # Errors
/// If the value is not found in the member's files, or a required request fails.
pub async fn run(side: &Side<'_>) -> Result<Findings> {
    let mut found = Findings::default();
    let mut members = side.start(MEMBERS).await?;
    let victim = (members.leader().await? + 1) % MEMBERS;

    let put = PutRequest { key: KEY.into(), value: Bytes::from_static(VALUE), ..Default::default() };
    members.line(victim)?.call::<_, PutResponse>(Method::Put, &put).await?;
    // So that it is in the files that requests are answered from, and not in the log alone.
    Bulk::new("damage/", KEYS, VALUE_BYTES).load(&members, &[victim]).await?;
    MaintenanceClient::new(members.connect(victim)?).defragment(DefragmentRequest {}).await?;

    members.kill(victim)?;
    let altered = alter(&members.data_dir(victim))?;
    if altered == 0 {
        bail!("the value is not in the member's files");
    }
    found.add("places where the value was altered", "", altered as f64);

    members.start_one(victim)?;
    let served = served(&members, victim).await?;
    found.add("the member serves", "0 or 1", f64::from(u8::from(served.is_some())));
    let is_altered = served.is_some_and(|value| value != VALUE);
    found.add("it serves the altered value", "0 or 1", f64::from(u8::from(is_altered)));
    Ok(found)
}

/// The member's response to a serializable read of the key, if any.
async fn served(members: &Members, number: usize) -> Result<Option<Bytes>> {
    let started = Instant::now();
    let mut line = members.line(number)?;
    let request = RangeRequest { key: KEY.into(), serializable: true, ..Default::default() };
    while started.elapsed() < SERVE_LIMIT {
        if let Ok(answer) = line.call::<_, RangeResponse>(Method::Range, &request).await
            && let Some(pair) = answer.kvs.into_iter().next()
        {
            return Ok(Some(pair.value));
        }
        tokio::time::sleep(TRY_PAUSE).await;
    }
    Ok(None)
}

/// Corrupts the value in all files under a directory except logs, and returns the number of occurrences.
fn alter(dir: &Path) -> Result<usize> {
    let mut places = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            let is_log = path.file_name().is_some_and(|name| LOGS.iter().any(|log| name == *log));
            places += if is_log { 0 } else { alter(&path)? };
            continue;
        }

        let bytes = fs::read(&path)?;
        let starts = bytes.windows(VALUE.len()).enumerate().filter(|(_, window)| *window == VALUE);
        let mut file = fs::OpenOptions::new().write(true).open(&path).with_context(|| path.display().to_string())?;
        for (start, _) in starts {
            file.seek(SeekFrom::Start((start + ALTERED_AT) as u64))?;
            file.write_all(&[ALTERED])?;
            places += 1;
        }
    }
    Ok(places)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_corrupted_everywhere_except_in_logs() {
        let dir = tempfile::tempdir().unwrap();
        let text = [b"before".as_slice(), VALUE, b"between", VALUE].concat();
        for folder in ["member/wal", "member/snap"] {
            fs::create_dir_all(dir.path().join(folder)).unwrap();
            fs::write(dir.path().join(folder).join("file"), &text).unwrap();
        }
        assert_eq!(alter(dir.path()).unwrap(), 2);
        assert_eq!(fs::read(dir.path().join("member/wal/file")).unwrap(), text);
        let altered = fs::read(dir.path().join("member/snap/file")).unwrap();
        assert_eq!(altered.iter().zip(&text).filter(|(now, before)| now != before).count(), 2);
        assert_eq!(alter(dir.path()).unwrap(), 0);
    }
}
