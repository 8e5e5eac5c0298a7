//! A workload of the user's own: a program that makes requests and reports them as lines of a history
//! (`docs/testing/chaos-commands.md`).
//!
//! The run stamps the lines with its own clock. An invocation's time must lie before the request is sent, so the program waits
//! for a line on its standard input after each one; the end of that input tells it to exit.

use std::{process::Stdio, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures::StreamExt as _;
use nix::sys::signal::Signal;
use serde::Deserialize;
use tokio::{io::AsyncWriteExt as _, process::Child, task::JoinSet};
use tokio_util::{
    codec::{FramedRead, LinesCodec},
    sync::CancellationToken,
};
use xebec_chaos_core::history::{Action, Answer, Event};

use super::Recorder;
use crate::{
    own_command::{CommandEnvironment, OwnCommand},
    workloads::Pace,
};

/// Time for a program to exit after the run's end; it may have checks of its own.
const EXIT_MAX: Duration = Duration::from_secs(600);
const LINE_BYTES_MAX: usize = 16 << 20;

/// A line of the history, without its time and process.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
enum Line {
    Invoke {
        op: Action,
    },
    Ok {
        #[serde(default)]
        result: Answer,
    },
    Fail {
        #[serde(default)]
        error: String,
    },
    Info {
        #[serde(default)]
        error: String,
    },
}

/// The running programs.
pub(super) struct CommandWorkloads(JoinSet<Result<()>>);

/// One program.
#[derive(Clone)]
pub(super) struct CommandClient {
    pub(super) environment: CommandEnvironment,
    pub(super) recorder: Arc<Recorder>,
    pub(super) pace: Option<Arc<Pace>>,
    pub(super) stop: CancellationToken,
}

impl CommandWorkloads {
    /// Starts each command `copies` times.
    pub(super) fn start(commands: &[OwnCommand], copies: u32, template: &CommandClient) -> Self {
        let mut tasks = JoinSet::new();
        for own in commands {
            for index in 0..copies {
                let environment = template.environment.clone().with("CLIENT", index.to_string());
                let client = CommandClient { environment, ..template.clone() };
                let own = own.clone();
                tasks.spawn(
                    async move { client.run(&own.command).await.with_context(|| format!("workload {}", own.name)) },
                );
            }
        }
        Self(tasks)
    }

    /// Waits for all to exit, after they were stopped. Fails if one of them did.
    pub(super) async fn end(self) -> Result<()> {
        self.0.join_all().await.into_iter().collect()
    }
}

impl CommandClient {
    async fn run(&self, command: &str) -> Result<()> {
        let mut child = self.environment.shell(command)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;

        let overdue = async {
            self.stop.cancelled().await;
            tokio::time::sleep(EXIT_MAX).await;
        };
        let outcome = tokio::select! {
            outcome = self.follow(&mut child) => outcome,
            () = overdue => Err(anyhow::anyhow!("it did not exit within {} s of its input's end", EXIT_MAX.as_secs())),
        };

        // After an error the shell still runs, and so may its children.
        if let Some(pid) = child.id() {
            xebec_machine::process::send(-i32::try_from(pid)?, Signal::SIGKILL)?;
        }
        outcome
    }

    async fn follow(&self, child: &mut Child) -> Result<()> {
        let mut input = child.stdin.take();
        let output = child.stdout.take().context("its output is not piped")?;
        let mut lines = FramedRead::new(output, LinesCodec::new_with_max_length(LINE_BYTES_MAX));
        let process = self.recorder.new_process();
        let mut is_in_flight = false;

        loop {
            let text = tokio::select! {
                text = lines.next() => text,
                () = self.stop.cancelled(), if input.is_some() => {
                    input = None;
                    continue;
                }
            };
            let Some(text) = text.transpose().context("failed to read its output")? else { break };
            let line = serde_json::from_str(&text).with_context(|| format!("invalid line {text:.200}"))?;

            let is_invocation = matches!(line, Line::Invoke { .. });
            match (is_invocation, is_in_flight) {
                (true, true) => bail!("it invoked a request before it completed the last one: {text:.200}"),
                (false, false) => bail!("it completed a request that it had not invoked: {text:.200}"),
                _ => is_in_flight = is_invocation,
            }

            if is_invocation && let Some(pace) = &self.pace {
                pace.turn(&self.stop).await;
            }
            self.record(line, process);
            if is_invocation && let Some(input) = &mut input {
                input.write_all(b"go\n").await.context("it does not wait for the line after an invocation")?;
            }
        }

        drop(input);
        let status = child.wait().await?;
        ensure!(status.success(), "it failed ({status}); see {}", self.environment.log_path().display());
        Ok(())
    }

    fn record(&self, line: Line, process: u32) {
        let time = self.recorder.now();
        self.recorder.record(&match line {
            Line::Invoke { op } => Event::Invoke { time, process, op },
            Line::Ok { result } => Event::Ok { time, process, result },
            Line::Fail { error } => Event::Fail { time, process, error },
            Line::Info { error } => Event::Info { time, process, error },
        });
    }
}

#[cfg(test)]
mod tests {
    use xebec_chaos_core::history::{self, Header, History};

    use super::*;

    const INVOKE: &str = r#"echo '{"type":"invoke","op":{"f":"read","key":"k"}}'; read go"#;
    const COMPLETE: &str = r#"echo '{"type":"ok","result":{"value":'$XEBEC_CHAOS_SEED'}}'"#;

    async fn run(command: &str, stop: CancellationToken) -> (Result<()>, History) {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Arc::new(Recorder::create(&dir.path().join("history.jsonl"), &Header::default()).unwrap());
        let environment = CommandEnvironment::new(dir.path(), 7, Vec::new());

        let outcome =
            CommandClient { environment, recorder: Arc::clone(&recorder), pace: None, stop }.run(command).await;
        (outcome, history::read(std::io::BufReader::new(recorder.so_far().unwrap())).unwrap())
    }

    #[tokio::test]
    async fn a_programs_requests_enter_the_history() {
        let (outcome, history) = run(&format!("{INVOKE}; {COMPLETE}"), CancellationToken::new()).await;

        outcome.unwrap();
        assert_eq!(history.operations[0].action, Action::Read { key: "k".into() });
        assert_eq!(history.operations[0].answer().unwrap().value, Some(7));
    }

    #[tokio::test]
    async fn the_end_of_the_run_closes_its_input() {
        let stop = CancellationToken::new();
        stop.cancel();
        run("cat", stop).await.0.unwrap();
    }

    #[tokio::test]
    async fn a_program_that_fails_or_breaks_the_protocol_fails_the_run() {
        for (command, expected) in [
            ("exit 3", "exit status: 3"),
            ("echo hello; cat", "invalid line hello"),
            (COMPLETE, "had not invoked"),
            (&format!("{INVOKE}; {INVOKE}"), "before it completed"),
        ] {
            let error = run(command, CancellationToken::new()).await.0.unwrap_err();
            assert!(format!("{error:#}").contains(expected), "{error:#}");
        }
    }
}
