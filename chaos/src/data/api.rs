//! The run's blocking client. It retries as an operator does, and gives up at once if the history shows a violation.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::history::History;
use crate::api::{ApiClient, Outcome};

/// Time for a request to succeed, or for the cluster to reach a state. It is reached only if something is broken.
const STEP_MAX: Duration = Duration::from_secs(180);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

pub(super) struct Api {
    pub(super) runtime: Handle,
    pub(super) client: ApiClient,
    pub(super) history: Arc<History>,
    pub(super) stop: CancellationToken,
}

impl Api {
    /// Returns the first success of `attempt`.
    pub(super) fn until<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            self.history.check(|_| ())?;
            ensure!(!self.stop.is_cancelled(), "interrupted");

            match attempt() {
                Err(_) if started.elapsed() < STEP_MAX => thread::sleep(RETRY_PAUSE),
                result => return result.with_context(|| format!("timed out after {STEP_MAX:?} waiting until {what}")),
            }
        }
    }

    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.send(path, None, || self.client.get(path))
    }

    pub(super) fn list(&self, path: &str) -> Result<Vec<Value>> {
        Ok(self.get(path)?["items"].as_array().cloned().unwrap_or_default())
    }

    /// An attempt whose response was lost may have created the object.
    pub(super) fn create(&self, collection: &str, object: &Value) -> Result<()> {
        self.send(collection, Some(409), || self.client.create(collection, object)).map(drop)
    }

    pub(super) fn patch(&self, path: &str, change: &Value) -> Result<()> {
        self.send(path, None, || self.client.patch(path, change)).map(drop)
    }

    /// The object may be gone already.
    pub(super) fn patch_if_present(&self, path: &str, change: &Value) -> Result<()> {
        self.send(path, Some(404), || self.client.patch(path, change)).map(drop)
    }

    pub(super) fn delete(&self, path: &str) -> Result<()> {
        self.send(path, Some(404), || self.client.delete(path)).map(drop)
    }

    pub(super) fn require_gone(&self, path: &str) -> Result<()> {
        let is_gone = matches!(self.runtime.block_on(self.client.get(path)), Outcome::Refused(404, _));
        ensure!(is_gone, "{path} is not gone");
        Ok(())
    }

    pub(super) fn wait_until_gone(&self, path: &str) -> Result<()> {
        self.until("an object is gone", || self.require_gone(path))
    }

    /// A response with the code `accepted` counts as a success.
    fn send<F>(&self, path: &str, accepted: Option<u16>, request: impl Fn() -> F) -> Result<Value>
    where
        F: Future<Output = Outcome>,
    {
        self.until(&format!("a request to {path} succeeds"), || match self.runtime.block_on(request()) {
            Outcome::Done(value) => Ok(value),
            Outcome::Refused(code, status) if Some(code) == accepted => Ok(status),
            Outcome::Refused(code, status) => bail!("{code}: {}", status["message"]),
            Outcome::Unknown(error) => bail!(error),
        })
    }
}
