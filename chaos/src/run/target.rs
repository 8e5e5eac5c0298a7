//! The choice between the targets of `xebec chaos`.

use anyhow::Result;
use futures::{FutureExt as _, future::LocalBoxFuture};
use tokio_util::sync::CancellationToken;

use super::{Flags, runner};
use crate::{data, installed, matrix};

impl Flags {
    /// Runs what the flags ask for. Boxed: compiled here once, and not into every program that waits for it.
    ///
    /// # Errors
    /// Something was violated or left undecided, or the run could not be made.
    pub fn run(self, stop: CancellationToken) -> LocalBoxFuture<'static, Result<()>> {
        if let Err(error) = self.validate() {
            return std::future::ready(Err(error)).boxed_local();
        }
        if self.installed {
            let slow = self.slow.clone();
            return installed::run(self, slow, stop).boxed_local();
        }
        if self.matrix.is_chosen {
            return matrix::run(self, stop).boxed_local();
        }
        if self.data {
            return data::run(self, stop).boxed_local();
        }
        async move { runner::run(&self, &stop).await }.boxed_local()
    }
}
