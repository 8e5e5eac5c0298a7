//! The client that writes and polls a Service throughout the run.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;
use xebec_machine::shell;

use super::hosts::CLIENT_NAMESPACE;

const PAUSE: Duration = Duration::from_millis(300);

/// What the client has seen.
#[derive(Default)]
pub struct History {
    /// Names of the Secrets whose creation was acknowledged.
    pub acknowledged: BTreeSet<String>,
    pub longest_write_gap: Duration,
    pub polls: u32,
    pub failed_polls: u32,
}

pub struct Client {
    pub kubectl: PathBuf,
    pub kubeconfig: PathBuf,
    pub history: Mutex<History>,
    pub is_done: AtomicBool,
}

fn run(program: &Path, args: &[&str]) -> Result<String> {
    shell::run(
        "nsenter",
        &[&[&format!("--net=/run/netns/{CLIENT_NAMESPACE}"), &*program.to_string_lossy()], args].concat(),
    )
}

impl Client {
    /// Runs kubectl with the words of `command`.
    pub fn kubectl(&self, command: &str) -> Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig.display());
        run(&self.kubectl, &[kubeconfig.as_str()].into_iter().chain(command.split(' ')).collect::<Vec<_>>())
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get(url: &str) -> Result<String> {
        run(Path::new("curl"), &["--silent", "--fail", "--noproxy", "*", "--max-time", "3", url])
    }

    /// Creates Secrets and polls `url` until [`Self::is_done`].
    pub fn work(&self, url: &str) {
        let mut last_write = Instant::now();
        for number in (0..u32::MAX).take_while(|_| !self.is_done.load(Ordering::Relaxed)) {
            let name = format!("write-{number}");
            let written = self.kubectl(&format!(
                "create secret generic {name} --from-literal=k=plaintext-marker --request-timeout=2s"
            ));
            let polled = Self::get(url);

            let mut history = self.history();
            if written.is_ok() {
                history.acknowledged.insert(name);
                history.longest_write_gap =
                    history.longest_write_gap.max(std::mem::replace(&mut last_write, Instant::now()).elapsed());
            }
            history.polls += 1;
            history.failed_polls += u32::from(polled.is_err());
            drop(history);

            thread::sleep(PAUSE);
        }
    }
}
