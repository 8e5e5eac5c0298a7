//! What to try, and how large.

use std::{num::NonZeroU64, time::Duration};

use clap::{Args, ValueEnum};

/// One kind of trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Trial {
    /// Space that returns after a compaction, and writes during Defragment.
    Defragment,
    /// Memory and writes of one member with more data than memory.
    Scale,
    /// Memory while a large prefix is listed.
    BigList,
    /// Many leases that fall due at once, and a change of leader before that.
    Leases,
    /// Writes while a long history is compacted.
    Compaction,
    /// Writes while a member that was away catches up.
    CatchUp,
    /// Writes after a store that was full has room again.
    Full,
    /// Writes and reads when the leader's disk stalls, and when the leader was paused. Takes root.
    Stall,
    /// Reads from a member whose files were altered while it was down.
    Damage,
    /// Reads from a member whose data is not the others', though its files are sound.
    Differ,
}

/// Trials and their sizes.
#[derive(Clone, Debug, Args)]
pub struct Sizes {
    /// What differs by structure, instead of rows: which trials
    #[arg(long, value_delimiter = ',')]
    pub structure: Vec<Trial>,
    /// Every trial of what differs by structure
    #[arg(long, conflicts_with = "structure")]
    pub all_structure: bool,
    /// Steady puts a second beside each trial
    #[arg(long, default_value_t = 500)]
    pub steady_rate: u32,
    /// Seconds of steady puts in each window that is compared
    #[arg(long, default_value_t = 15)]
    pub window_seconds: u64,
    /// Keys that are overwritten before Defragment, in MB (10^6 bytes of values)
    #[arg(long, default_value_t = 500)]
    pub defragment_mb: u64,
    /// What one member is loaded with, in GB (10^9 bytes of values); etcd ends at its quota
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
    /// Old versions that each of them removes; with too few, it is over long before its window
    #[arg(long, default_value_t = 25_000)]
    pub history_versions: u64,
    /// Compactions are answered when their versions are gone, as with `etcdctl compact --physical`; kube-apiserver does not wait for that
    #[arg(long)]
    pub physical: bool,
    /// The quota that is filled, in MB (10^6 bytes)
    #[arg(long, default_value_t = 100)]
    pub full_mb: u64,
    /// What is written while a member is away, in MB (10^6 bytes of values)
    #[arg(long, default_value_t = 500)]
    pub behind_mb: u64,
}

impl Sizes {
    /// What is to be tried; nothing if rows are to be measured.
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
