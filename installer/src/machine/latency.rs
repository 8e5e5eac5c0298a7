//! What `init` and `join` measure of a future master's disk and link. Slow ones get a warning, since the cluster works on them.

use std::{
    fs::{self, File},
    net::IpAddr,
    os::unix::fs::FileExt as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use tokio::net::TcpStream;
use xebec_installer_core::{args, slowness};

use super::{API_PORT, Machine, store_client::CONNECT_TIMEOUT};
use crate::wait::within;

/// The median of these is reported.
const SAMPLES: u64 = 5;
const PAGE_BYTES: usize = 4096;

/// Prints how long a sync of the Raft log's disk takes, and a round trip to `master`.
pub async fn report(machine: &Machine, master: Option<IpAddr>) {
    let name = &machine.installation.name;
    let log_dir = args::value(&machine.config.args.store, "wal-dir").map_or(&*machine.config.data_dir, Path::new);
    print(sync_time(log_dir), &format!("a sync in {}", log_dir.display()), |time| slowness::of_sync(name, time));

    if let Some(master) = master {
        let warning = |time| slowness::of_round_trip(name, &master.to_string(), time);
        print(round_trip(master).await, &format!("a round trip to {master}"), warning);
    }
}

fn print(measured: Result<Duration>, what: &str, warning: impl FnOnce(Duration) -> Option<String>) {
    match measured.map(|time| (time, warning(time))) {
        Ok((_, Some(warning))) => errln!("warning: {warning}"),
        Ok((time, None)) => errln!("{what} takes {:.1} ms", time.as_secs_f64() * 1e3),
        Err(error) => errln!("warning: failed to measure {what}: {error:#}"),
    }
}

/// Appends and syncs as the log does, in the nearest directory that exists.
fn sync_time(dir: &Path) -> Result<Duration> {
    let existing = dir.ancestors().find(|dir| dir.is_dir()).context("no such directory")?;
    let path = existing.join(format!(".xebec-sync-{:016x}", rand::random::<u64>()));
    let file = File::create_new(&path)?;

    let sample = |page: u64| {
        let begun = Instant::now();
        file.write_all_at(&[0xff; PAGE_BYTES], page * PAGE_BYTES as u64)?;
        file.sync_data()?;
        Ok(begun.elapsed())
    };
    let samples: Result<Vec<_>> = (0..SAMPLES).map(sample).collect();

    drop(file);
    fs::remove_file(path)?;
    samples.map(median)
}

async fn round_trip(master: IpAddr) -> Result<Duration> {
    let mut samples = Vec::new();
    for _ in 0..SAMPLES {
        let begun = Instant::now();
        within(CONNECT_TIMEOUT, async { Ok(TcpStream::connect((master, API_PORT)).await?) }).await?;
        samples.push(begun.elapsed());
    }
    Ok(median(samples))
}

fn median(mut samples: Vec<Duration>) -> Duration {
    samples.sort_unstable();
    samples[samples.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_measured_before_the_data_directory_exists_and_leave_nothing() {
        let dir = tempfile::tempdir().unwrap();
        assert!(sync_time(&dir.path().join("not/yet")).unwrap() > Duration::ZERO);
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
