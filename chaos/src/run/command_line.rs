//! The choice between the targets of `xebec chaos`.

use anyhow::Result;
use clap::Args;
use tokio_util::sync::CancellationToken;

use super::Flags;

/// All flags of `xebec chaos`: the released [`Flags`], and later ones.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct CommandLine {
    #[command(flatten)]
    flags: Flags,
    /// Test three installed masters. The workloads are operators' commands, mistaken ones included.
    #[arg(long, conflicts_with_all = ["endpoints", "etcd", "hollow", "reference", "kubeconfig", "judge", "summary"])]
    installed: bool,
}

impl CommandLine {
    /// Runs what the flags ask for.
    ///
    /// # Errors
    /// Something was violated or left undecided, or the run could not be made.
    pub async fn run(self, stop: CancellationToken) -> Result<()> {
        if self.installed { crate::installed::run(self.flags, stop).await } else { super::run(self.flags, stop).await }
    }
}
