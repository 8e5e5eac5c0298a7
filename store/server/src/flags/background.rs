//! Flags of the background tasks.

use std::time::Duration;

use clap::{ArgAction, Args};

use crate::background::Compaction;

/// etcd's flags for auto-compaction and corruption checks (etcd `server/embed/config.go`).
#[derive(Debug, Clone, Args)]
pub struct BackgroundTaskFlags {
    /// Unit of --auto-compaction-retention: `periodic` for time, `revision` for a number of revisions.
    #[arg(long, default_value = "periodic", value_parser = ["periodic", "revision"])]
    pub auto_compaction_mode: String,
    /// History that auto-compaction keeps: hours, a duration (5m), or revisions; 0 disables auto-compaction.
    #[arg(long, default_value = "0", value_parser = retention)]
    pub auto_compaction_retention: Retention,
    /// Verify all live keys against their digest at startup, and exit on a mismatch.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub initial_corrupt_check: bool,
    /// Interval of full corruption checks of the live keys, as a duration (1h); 0 disables them. The incremental
    /// consistency check between members always runs.
    #[arg(long, default_value = "0s", value_parser = xebec_duration::parse)]
    pub corrupt_check_time: Duration,
}

/// `--auto-compaction-retention` before the mode is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Hours, or revisions.
    Number(u32),
    /// A duration.
    Time(Duration),
}

impl BackgroundTaskFlags {
    pub(crate) fn compaction(&self) -> Option<Compaction> {
        const HOUR: Duration = Duration::from_secs(3600);
        match (self.auto_compaction_mode.as_str(), self.auto_compaction_retention) {
            (_, Retention::Number(0) | Retention::Time(Duration::ZERO)) => None,
            ("revision", Retention::Number(revisions)) => Some(Compaction::Revisions(i64::from(revisions))),
            // As in etcd, where a duration is a number of nanoseconds.
            ("revision", Retention::Time(time)) => {
                Some(Compaction::Revisions(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)))
            }
            (_, Retention::Number(hours)) => Some(Compaction::Periodic(HOUR * hours)),
            (_, Retention::Time(time)) => Some(Compaction::Periodic(time)),
        }
    }
}

fn retention(text: &str) -> Result<Retention, xebec_duration::Error> {
    text.parse().map(Retention::Number).or_else(|_| xebec_duration::parse(text).map(Retention::Time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_hours_a_time_or_revisions() {
        let flags = |mode: &str, text: &str| BackgroundTaskFlags {
            auto_compaction_mode: mode.to_owned(),
            auto_compaction_retention: retention(text).unwrap(),
            initial_corrupt_check: false,
            corrupt_check_time: Duration::ZERO,
        };
        assert_eq!(flags("periodic", "0").compaction(), None);
        assert_eq!(flags("periodic", "2").compaction(), Some(Compaction::Periodic(Duration::from_secs(7200))));
        assert_eq!(flags("periodic", "5m").compaction(), Some(Compaction::Periodic(Duration::from_secs(300))));
        assert_eq!(flags("revision", "1000").compaction(), Some(Compaction::Revisions(1000)));
    }
}
