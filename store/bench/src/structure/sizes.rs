//! The scenarios and their sizes.

use std::{num::NonZeroU64, time::Duration};

use clap::{Args, ValueEnum};

/// One scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Trial {
    /// Space that returns after a compaction, and writes during Defragment.
    Defragment,
    /// Memory and writes of one member with more data than memory.
    Scale,
    /// Memory while a large prefix is listed.
    BigList,
    /// Many leases that expire at once, after a leader change.
    Leases,
    /// Writes while a long history is compacted.
    Compaction,
    /// Writes while a member that was down catches up.
    CatchUp,
    /// Writes after a full store has space again.
    Full,
    /// Writes and reads when the leader's disk stalls, and when the leader was paused. Requires root.
    Stall,
    /// Reads from a member whose files were altered while it was down.
    Damage,
    /// Reads from a member whose data diverges although its files are valid.
    Differ,
}

/// Scenarios and their sizes.
#[derive(Clone, Debug, Args)]
pub struct Sizes {
    /// Operational scenarios to run instead of the workloads
    #[arg(long, value_delimiter = ',')]
    pub structure: Vec<Trial>,
    /// Run every operational scenario
    #[arg(long, conflicts_with = "structure")]
    pub all_structure: bool,
    /// Background puts per second during each scenario
    #[arg(long, default_value_t = 500)]
    pub steady_rate: u32,
    /// Seconds in each measurement window
    #[arg(long, default_value_t = 15)]
    pub window_seconds: u64,
    /// Keys that are overwritten before Defragment, in MB (10^6 bytes of values)
    #[arg(long, default_value_t = 500)]
    pub defragment_mb: u64,
    /// Data loaded into one member, in GB (10^9 bytes of values); etcd stops at its quota
    #[arg(long, default_value_t = 2.0)]
    pub scale_gb: f64,
    /// Bytes of a value where data is loaded
    #[arg(long, default_value_t = 1_000)]
    pub loaded_value_bytes: usize,
    /// The prefix that is listed, in MB (10^6 bytes of values)
    #[arg(long, default_value_t = 250)]
    pub list_mb: u64,
    /// Leases that are granted
    #[arg(long, default_value_t = 100_000)]
    pub leases: u64,
    /// Compactions, each after a window without one
    #[arg(long, default_value = "7")]
    pub compactions: NonZeroU64,
    /// Old versions removed per compaction; with too few, it finishes long before its window ends
    #[arg(long, default_value_t = 25_000)]
    pub history_versions: u64,
    /// Wait until compacted versions are removed, like `etcdctl compact --physical`; kube-apiserver does not wait
    #[arg(long)]
    pub physical: bool,
    /// The quota that is filled, in MB (10^6 bytes)
    #[arg(long, default_value_t = 100)]
    pub full_mb: u64,
    /// Data written while a member is down, in MB (10^6 bytes of values)
    #[arg(long, default_value_t = 500)]
    pub behind_mb: u64,
}

impl Sizes {
    /// The scenarios to run; empty if workloads are measured.
    pub fn trials(&self) -> &[Trial] {
        if self.all_structure { Trial::value_variants() } else { &self.structure }
    }

    /// The length of a window.
    pub fn window(&self) -> Duration {
        Duration::from_secs(self.window_seconds)
    }

    /// How many keys hold so many MB of values.
    pub fn keys_of_mb(&self, mb: u64) -> u64 {
        mb * 1_000_000 / self.loaded_value_bytes.max(1) as u64
    }
}
