//! Checks the history during a run, so that `--until-violated` can stop at the first violation.

use std::{io::BufReader, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::{
    checks::{check_all, undo},
    history::settings::read,
    verdict::{Judgement, Verdict},
};

use super::Recorder;

/// Minimum pause between checks.
const PAUSE: Duration = Duration::from_secs(1);
/// Each check is followed by a pause of this multiple of its duration, to leave CPU time to the run.
const PAUSE_RATIO: u32 = 2;

/// Periodically checks the history recorded so far.
pub(super) struct LiveChecker {
    /// Cancelled when something is violated, or with the run.
    pub(super) over: CancellationToken,
    found: CancellationToken,
    looking: JoinHandle<Result<()>>,
}

impl LiveChecker {
    /// Checks until `stop`; unless `wanted`, it only forwards `stop`.
    pub(super) fn begin(wanted: bool, recorder: &Arc<Recorder>, stop: &CancellationToken) -> Self {
        let over = stop.child_token();
        let found = CancellationToken::new();
        let look = look(Arc::clone(recorder), over.clone(), found.clone());
        let looking = tokio::spawn(async move { if wanted { look.await } else { Ok(()) } });
        Self { over, found, looking }
    }

    /// Stops checking; returns whether a violation was found.
    ///
    /// # Errors
    /// The history could not be read.
    pub(super) async fn end(self) -> Result<bool> {
        self.over.cancel();
        self.looking.await.context("the live checker panicked")??;
        Ok(self.found.is_cancelled())
    }
}

async fn look(recorder: Arc<Recorder>, over: CancellationToken, found: CancellationToken) -> Result<()> {
    let mut pause = PAUSE;
    loop {
        tokio::select! {
            () = over.cancelled() => return Ok(()),
            () = tokio::time::sleep(pause) => {}
        }

        let begun = Instant::now();
        let seen = Arc::clone(&recorder);
        if tokio::task::spawn_blocking(move || is_violated(&seen)).await.context("a checker panicked")?? {
            found.cancel();
            over.cancel();
        }
        pause = PAUSE.max(begun.elapsed() * PAUSE_RATIO);
    }
}

fn is_violated(recorder: &Recorder) -> Result<bool> {
    let lines = BufReader::new(recorder.so_far().context("cannot read the history")?);
    let (history, settings) = read(lines).context("cannot parse the history")?;
    // A search that gave up may be one that a longer history decides.
    let bad = |verdict: &Verdict| verdict.outcome == Judgement::Violated;
    let rounds = recorder.rounds_so_far().context("cannot read the rounds of the undo workload")?;
    Ok(bad(&undo::check(&rounds, &history, &settings)) || check_all(&history, &settings).iter().any(bad))
}

#[cfg(test)]
mod tests {
    use xebec_chaos_core::history::{Action, Answer, Event, Header};

    use super::*;

    /// Clients whose pods were bound to these nodes.
    async fn looked_at(nodes: &[&str]) -> (bool, bool) {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Arc::new(Recorder::create(&dir.path().join("history.jsonl"), &Header::default()).unwrap());
        for node in nodes {
            let process = recorder.new_process();
            let op = Action::Bind { pod: "d/p/u".into(), node: (*node).to_owned() };
            recorder.record(&Event::Invoke { time: recorder.now(), process, op });
            recorder.record(&Event::Ok { time: recorder.now(), process, result: Answer::default() });
        }
        let live_checker = LiveChecker::begin(true, &recorder, &CancellationToken::new());
        let ended_early = tokio::time::timeout(PAUSE * 2, live_checker.over.cancelled()).await.is_ok();
        (ended_early, live_checker.end().await.unwrap())
    }

    #[tokio::test]
    async fn a_run_ends_with_what_it_violates() {
        assert_eq!(looked_at(&["n1", "n2"]).await, (true, true));
    }

    #[tokio::test]
    async fn a_run_in_which_all_is_well_goes_on() {
        assert_eq!(looked_at(&["n1"]).await, (false, false));
    }
}
