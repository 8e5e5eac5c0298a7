//! Samples a process's peak memory.

use std::{fs, time::Duration};

use anyhow::Result;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The sampling interval.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// The peak values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peak {
    /// Resident memory, in bytes.
    pub resident_bytes: u64,
    /// The anonymous part, without reclaimable file pages; etcd maps its database file.
    pub own_bytes: u64,
}

/// Samples a process until it is stopped.
pub struct Sampler {
    stop: CancellationToken,
    looking: JoinHandle<Peak>,
}

impl Sampler {
    /// Starts sampling.
    pub fn start(pid: u32) -> Self {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let looking = tokio::spawn(async move {
            let mut peak = Peak::default();
            loop {
                // A process that is gone holds no memory.
                if let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) {
                    peak.resident_bytes = peak.resident_bytes.max(bytes(&status, "VmRSS:"));
                    peak.own_bytes = peak.own_bytes.max(bytes(&status, "RssAnon:"));
                }
                tokio::select! {
                    () = stopped.cancelled() => return peak,
                    () = tokio::time::sleep(LOOK_PAUSE) => {}
                }
            }
        });
        Self { stop, looking }
    }

    /// Stops sampling.
    ///
    /// # Errors
    /// If the sampling task panicked.
    pub async fn end(self) -> Result<Peak> {
        self.stop.cancel();
        Ok(self.looking.await?)
    }
}

/// A line of `/proc/pid/status`, which are in units of 1,024 bytes.
fn bytes(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or_default() * 1_024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_from_proc_status() {
        let status = "Name:\tetcd\nVmRSS:\t  123456 kB\nRssAnon:\t    456 kB\n";
        assert_eq!((bytes(status, "VmRSS:"), bytes(status, "RssAnon:")), (123_456 * 1_024, 456 * 1_024));
        assert_eq!(bytes(status, "RssFile:"), 0);
    }
}
