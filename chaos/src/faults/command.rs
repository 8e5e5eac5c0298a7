//! A fault of the user's own: a shell command that is run once to inject it and once to heal it
//! (`docs/testing/chaos-commands.md`).

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, rngs::StdRng};

use super::{ClusterState, FaultTarget};
use crate::stores::Member;

/// Time for the command to end; long enough to reboot a machine.
const COMMAND_MAX: Duration = Duration::from_secs(600);

pub(crate) struct CommandFault {
    command: String,
    /// Indexes of the store's leader, and of a member that the seed has chosen.
    leader: Option<usize>,
    victim: usize,
}

impl CommandFault {
    pub(super) fn plan(command: &str, state: ClusterState, rng: &mut StdRng) -> Self {
        Self { command: command.to_owned(), leader: state.leader, victim: rng.random_range(0..state.members) }
    }

    pub(super) async fn inject(&self, target: &FaultTarget<'_>) -> Result<()> {
        self.run("inject", target).await
    }

    pub(super) async fn heal(&self, target: &FaultTarget<'_>) -> Result<()> {
        self.run("heal", target).await?;
        // Only the run knows how to start a member that the command has killed.
        members(target).iter().try_for_each(Member::start)
    }

    async fn run(&self, phase: &str, target: &FaultTarget<'_>) -> Result<()> {
        let environment = target.environment;
        let mut command = environment.shell(&self.command)?;
        command.env("XEBEC_CHAOS_PHASE", phase).stdout(environment.log()?);

        for (role, index) in [("LEADER", self.leader), ("VICTIM", Some(self.victim))] {
            let endpoint = index.and_then(|index| environment.endpoint(index));
            let pid = index.and_then(|index| members(target).get(index)?.pid());
            command.env(format!("XEBEC_CHAOS_{role}"), endpoint.unwrap_or_default());
            command.env(format!("XEBEC_CHAOS_{role}_PID"), pid.map(|pid| pid.to_string()).unwrap_or_default());
        }

        let status = tokio::time::timeout(COMMAND_MAX, command.status()).await;
        let status =
            status.with_context(|| format!("the command did not {phase} within {} s", COMMAND_MAX.as_secs()))??;
        ensure!(status.success(), "the command failed to {phase} ({status}); see {}", environment.log_path().display());
        Ok(())
    }
}

fn members<'run>(target: &FaultTarget<'run>) -> &'run [Member] {
    target.hosts.map(|hosts| hosts.members()).unwrap_or_default()
}
