//! The choice between the targets of `xebec chaos`.

use anyhow::Result;
use clap::Args;
use futures::{FutureExt as _, future::LocalBoxFuture};
use tokio_util::sync::CancellationToken;

use super::{Flags, options::RunOptions, runner};
use crate::installed::{self, SlowFlags};

/// All flags of `xebec chaos`: the released [`Flags`], and later ones.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct CommandLine {
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    pub(super) options: RunOptions,
    /// Test three installed masters. The workloads are operators' commands, mistaken ones included.
    #[arg(long, conflicts_with_all = ["endpoints", "etcd", "hollow", "reference", "kubeconfig", "judge", "summary"])]
    #[arg(conflicts_with = "RunOptions")]
    installed: bool,
    #[command(flatten)]
    slow: SlowFlags,
}

impl CommandLine {
    /// Runs what the flags ask for.
    ///
    /// # Errors
    /// Something was violated or left undecided, or the run could not be made.
    pub async fn run(self, stop: CancellationToken) -> Result<()> {
        self.boxed(stop).await
    }

    /// With the defaults for all later flags.
    pub fn of_released(flags: Flags) -> Self {
        Self { flags, options: RunOptions::default(), installed: false, slow: SlowFlags::default() }
    }

    /// Boxed: compiled here once, and not into every program that waits for it.
    pub fn boxed(self, stop: CancellationToken) -> LocalBoxFuture<'static, Result<()>> {
        let Self { flags, options, installed, slow } = self;
        if installed {
            return installed::run(flags, slow, stop).boxed_local();
        }
        async move { runner::run(&flags, &options, &stop).await }.boxed_local()
    }
}
