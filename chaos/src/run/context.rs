//! What a run on a store and one on a control plane have in common.

use std::{fs::File, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Header, settings::RunSettings};
use xebec_chaos_disk::Names;

use super::{
    DiskNames, Flags, Recorder,
    command_workload::{CommandClient, CommandWorkloads},
    schedule::{FirstTurn, ScheduledFault, schedule},
};
use crate::{
    faults::{Need, Requirement, Selection},
    own_command::CommandEnvironment,
    stores::ClusterOptions,
    workloads::Pace,
};

/// One run.
pub(super) struct Run<'line> {
    pub(super) flags: &'line Flags,
    pub(super) seed: u64,
    pub(super) folder: &'line Path,
    pub(super) stop: &'line CancellationToken,
    /// The rate limit that all clients share.
    pub(super) pace: Option<Arc<Pace>>,
}

impl Run<'_> {
    pub(super) fn select_faults(&self, met: &[Need]) -> Result<Selection> {
        // With --endpoints, --faults is accepted whatever it names. The report lists those as left out.
        let names = if self.flags.endpoints.is_empty() { &self.flags.faults[..] } else { &[] };
        Selection::new(names, &self.flags.fault_command, met)
    }

    /// What members need so that these faults are possible.
    pub(super) fn cluster_options(&self, faults: &Selection) -> ClusterOptions {
        let names = match self.flags.disk {
            DiskNames::Strict => Names::Strict,
            DiskNames::Journal => Names::Journal,
        };
        ClusterOptions {
            members: self.flags.members(),
            arguments: self.flags.member_arg.clone(),
            disks: faults.requires(Requirement::Disks).then_some(names),
            clocks: faults.requires(Requirement::Clocks) || faults.requires(Requirement::NodeClocks),
            upgrade_to: self.flags.upgrade_to.clone(),
        }
    }

    /// `outage_max` is the longest bound of the run's liveness checks.
    pub(super) fn schedule(&self, faults: &Selection, outage_max: Duration) -> Vec<ScheduledFault> {
        let first_turn =
            if self.flags.fault_duration.is_some() { FirstTurn::AsTheOthers } else { FirstTurn::BeyondOutageMax };
        schedule(&faults.chosen, self.flags.time, self.flags.timing(outage_max), first_turn, self.seed)
    }

    /// Begins the history; its time 0 is now.
    pub(super) async fn begin_history(&self, faults: &Selection, workloads: &[&str]) -> Result<Arc<Recorder>> {
        self.settle_disk().await?;

        let settings = RunSettings {
            members: self.flags.members().into(),
            outage_max: u64::try_from(self.flags.outage_max().as_nanos())?,
            workloads: workloads.iter().map(ToString::to_string).collect(),
            faults: faults.chosen.iter().map(|fault| fault.name.clone()).collect(),
            faults_left_out: faults.left_out.clone(),
            faults_without_quorum: self.flags.faults_without_quorum(),
        };
        let recorder = Recorder::begin(&self.folder.join("history.jsonl"), &self.header(), &settings)?;

        eprintln!("seed {}, folder {}", self.seed, self.folder.display());
        Ok(Arc::new(recorder))
    }

    pub(super) fn start_commands(
        &self,
        environment: &CommandEnvironment,
        recorder: &Arc<Recorder>,
        stop: &CancellationToken,
    ) -> CommandWorkloads {
        let client = CommandClient {
            environment: environment.clone(),
            recorder: Arc::clone(recorder),
            pace: self.pace.clone(),
            stop: stop.clone(),
        };
        CommandWorkloads::start(&self.flags.workload_command, self.flags.concurrency.unwrap_or(1), &client)
    }

    /// Flushes the file system before the run. All hosts share it with whatever the machine did last, such as a build. A
    /// container's exit syncs the whole file system (the kernel's `ovl_sync_fs`), which would block the stores' fsyncs for
    /// seconds during a fault.
    async fn settle_disk(&self) -> Result<()> {
        let folder = File::open(self.folder)?;
        tokio::task::spawn_blocking(move || nix::unistd::syncfs(&folder)).await?.context("cannot write the disk out")
    }

    fn header(&self) -> Header {
        let flags = self.flags;
        let members = self.flags.members();
        let system = match (&flags.etcd, flags.endpoints.is_empty()) {
            _ if flags.plane().is_some() => flags.plane_in_words(),
            (Some(etcd), _) => format!("{members} members of {}", etcd.display()),
            (None, true) => format!("{members} members of xebec store"),
            (None, false) => flags.endpoints.join(", "),
        };
        Header {
            seed: self.seed,
            command: flags.command(self.seed),
            started: jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            system,
            machine: xebec_machine::describe(),
            ..Header::default()
        }
    }
}
