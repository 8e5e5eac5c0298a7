//! A client that repeats a command while something happens to the cluster.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use super::testbed::STEP_MAX;
use crate::{lifecycle::hosts::Host, wait};

const PAUSE: Duration = Duration::from_millis(250);

type Request<'a> = dyn Fn() -> Result<String> + Sync + 'a;

#[derive(Default)]
pub struct Polls {
    successes: u32,
    failures: Vec<String>,
    /// The longest time between two successes.
    pub longest_gap: Duration,
}

impl Polls {
    /// Repeats `command` from before `work` until after it. The first and the last run must succeed.
    pub fn during(client: &Host, command: &str, work: impl FnOnce() -> Result<()>) -> Result<Self> {
        Self::repeating(&|| client.script(command), work)
    }

    /// As [`Self::during`], for any request.
    pub fn repeating(request: &Request<'_>, work: impl FnOnce() -> Result<()>) -> Result<Self> {
        let until_it_succeeds = || wait::until("the client's request succeeds", STEP_MAX, request);
        until_it_succeeds()?;
        let is_done = AtomicBool::new(false);

        thread::scope(|scope| {
            let poller = scope.spawn(|| Self::repeat(request, &is_done));
            let result = work().and_then(|()| until_it_succeeds());
            is_done.store(true, Ordering::Relaxed);
            result.and(poller.join().ok().context("the client panicked"))
        })
    }

    fn repeat(request: &Request<'_>, is_done: &AtomicBool) -> Self {
        let mut polls = Self::default();
        let mut last_success = Instant::now();

        while !is_done.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            let result = request();
            polls.longest_gap = polls.longest_gap.max(last_success.elapsed());
            match result {
                Ok(_) => {
                    polls.successes += 1;
                    last_success = Instant::now();
                }
                Err(error) => polls.failures.push(error.to_string()),
            }
        }
        polls
    }

    /// Returns the number of runs.
    pub fn require_no_failure(&self) -> Result<u32> {
        let Self { successes, failures, .. } = self;
        ensure!(failures.is_empty(), "{} polls failed and {successes} succeeded: {}", failures.len(), failures[0]);
        Ok(*successes)
    }
}
