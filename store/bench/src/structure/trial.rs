//! Runs every scenario on every side.

use std::{
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context as _, Result};

use super::{
    big_list, catch_up, compaction, damage, defragment, differ,
    findings::{Findings, render},
    full, leases, scale,
    sizes::{Sizes, Trial},
    stall,
};
use crate::members::{MEMBERS, Members, Shape};

/// The largest quota that etcd recommends (etcd `server/storage/quota.go`, `MaxQuotaBytes`); its default of 2 GiB is
/// too small for some scenarios. Xebec has no default quota.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;

/// One side.
pub struct Side<'a> {
    name: &'static str,
    binary: &'a Path,
    dir: &'a Path,
}

impl Side<'_> {
    /// Starts a cluster of so many members.
    ///
    /// # Errors
    /// As [`Members::start_shaped`].
    pub async fn start(&self, members: usize) -> Result<Members> {
        self.start_shaped(Shape { members, flags: self.roomy(), own_disks: false }).await
    }

    /// Starts three members, each with a disk of its own.
    ///
    /// # Errors
    /// As [`Members::start_shaped`].
    pub async fn start_with_disks(&self) -> Result<Members> {
        self.start_shaped(Shape { members: MEMBERS, flags: self.roomy(), own_disks: true }).await
    }

    /// Starts one member with the given quota.
    ///
    /// # Errors
    /// As [`Members::start_shaped`].
    pub async fn start_with_quota(&self, quota_bytes: u64) -> Result<Members> {
        let flags = vec![format!("--quota-backend-bytes={quota_bytes}")];
        self.start_shaped(Shape { members: 1, flags, own_disks: false }).await
    }

    async fn start_shaped(&self, shape: Shape) -> Result<Members> {
        Members::start_shaped(self.binary, self.dir, shape).await
    }

    /// Flags for the largest quota.
    fn roomy(&self) -> Vec<String> {
        match self.name {
            "etcd" => vec![format!("--quota-backend-bytes={ETCD_QUOTA_BYTES}")],
            _ => Vec::new(),
        }
    }
}

/// Runs the scenarios in `sizes` on every side, with progress on stderr, and prints a table after each.
///
/// # Errors
/// If a member does not start, or something other than what is measured fails.
pub async fn measure(sides: &[(&'static str, PathBuf)], dir: &Path, sizes: &Sizes) -> Result<()> {
    for trial in sizes.trials() {
        let mut found = Vec::new();
        for (name, binary) in sides {
            let started = Instant::now();
            eprintln!("{name}: {trial:?}");
            let side = Side { name, binary, dir };
            let findings = run(*trial, &side, sizes).await.with_context(|| format!("{name}: {trial:?}"))?;
            eprintln!("    took {:.0} s", started.elapsed().as_secs_f64());
            found.push((*name, findings));
        }
        print!("{}", render(&title(*trial, sizes), &found));
    }
    Ok(())
}

async fn run(trial: Trial, side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    match trial {
        Trial::Defragment => defragment::run(side, sizes).await,
        Trial::Scale => scale::run(side, sizes).await,
        Trial::BigList => big_list::run(side, sizes).await,
        Trial::Leases => leases::run(side, sizes).await,
        Trial::Compaction => compaction::run(side, sizes).await,
        Trial::CatchUp => catch_up::run(side, sizes).await,
        Trial::Full => full::run(side, sizes).await,
        Trial::Stall => stall::run(side, sizes).await,
        Trial::Damage => damage::run(side).await,
        Trial::Differ => differ::run(side, sizes).await,
    }
}

fn title(trial: Trial, sizes: &Sizes) -> String {
    match trial {
        Trial::Defragment => format!("defragment, {} MB written twice", sizes.defragment_mb),
        Trial::Scale => format!("{} GB on one member", sizes.scale_gb),
        Trial::BigList => format!("list of {} MB", sizes.list_mb),
        Trial::Leases => format!("{} leases", sizes.leases),
        Trial::Compaction => format!("{} compactions of {} versions", sizes.compactions, sizes.history_versions),
        Trial::CatchUp => format!("catching up with {} MB", sizes.behind_mb),
        Trial::Full => format!("a quota of {} MB, filled and emptied", sizes.full_mb),
        Trial::Stall => "a leader that stalls".to_owned(),
        Trial::Damage => "altered files".to_owned(),
        Trial::Differ => "a member whose data differs".to_owned(),
    }
}
