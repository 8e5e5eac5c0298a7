//! The agent's loops outlive a panic. Every node sees the same Services and Nodes, so one object could end all agents.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_client::panics;

/// The `component` label of the agent's panics.
pub(crate) const COMPONENT: &str = "node";
/// Pause before a loop starts again. It doubles with each panic.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs what `start` makes of a copy of `inputs`, and again after each panic, until it returns.
pub(crate) async fn after_panics<I: Clone, F: Future<Output = ()>>(
    name: &'static str,
    inputs: I,
    start: impl Fn(I) -> F,
) {
    let mut pause = PAUSE_MIN;
    loop {
        let run = Box::pin(start(inputs.clone()));
        let Err(error) = panics::catch(COMPONENT, run).await else { return };

        tracing::error!(name, %error, ?pause, "a loop of the node agent failed; restarting it");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// The loops of one node.
pub(crate) struct Loops {
    pub(crate) tasks: JoinSet<()>,
    stop: CancellationToken,
}

impl Loops {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { tasks: JoinSet::new(), stop }
    }

    /// Runs a loop as [`after_panics`] does, until the agent stops.
    pub(crate) fn spawn<I, F>(&mut self, name: &'static str, inputs: I, start: impl Fn(I) -> F + Send + 'static)
    where
        I: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(after_panics(name, inputs, start)).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_loop_starts_again_after_a_panic_but_not_after_its_end() {
        let starts = std::cell::Cell::new(0);
        after_panics("test", &starts, |starts| async move {
            starts.set(starts.get() + 1);
            assert!(starts.get() > 1, "a defect");
        })
        .await;
        assert_eq!(starts.get(), 2);
    }
}
