//! What an installed master does beside running its components: it renews its certificates, follows rotations, takes backups,
//! admits joining masters, approves its own node's serving certificate, and holds the virtual IP.

pub(crate) mod backup;
pub(crate) mod bucket;
pub(crate) mod join_server;
mod local_node;
mod restart;
pub(crate) mod virtual_ip;

use std::{sync::Mutex, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tokio_util::sync::CancellationToken;

use crate::machine::{Machine, keys::Keys};

/// Pause between two checks that the API server is ready.
const READY_POLL: Duration = Duration::from_millis(500);

/// The maintenance of one run of a master.
pub struct Maintenance {
    machine: Machine,
    keys: Keys,
    /// Why the last scheduled backup failed.
    backup_error: Mutex<Option<String>>,
}

/// Why maintenance ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It was told to.
    Stopped,
    /// The master must restart to take new keys or certificates; the other masters wait meanwhile.
    Restart,
}

impl Maintenance {
    /// Brings the master's certificate files up to date. Call it before the components start.
    ///
    /// # Errors
    /// The machine is no master, has lost its data, or a file cannot be written.
    pub fn prepare(machine: &Machine) -> Result<Self> {
        let master = machine.installation.master.as_ref().context("this machine is not a master")?;
        let store_dir = machine.store_dir();
        ensure!(
            !master.has_data || store_dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()),
            "{} is missing or empty, but this master has had data; mount its disk, or replace the master: `xebec member remove {}` \
             on another master, then `xebec reset` and `xebec join` here",
            store_dir.display(),
            machine.installation.name
        );
        let keys = Keys::load(machine)?;
        keys.write_files(machine)?;
        Ok(Self { machine: machine.clone(), keys, backup_error: Mutex::default() })
    }

    /// Runs until `stop` is cancelled or the master must restart.
    ///
    /// # Errors
    /// A task cannot be set up. Failures after that are logged and retried.
    pub async fn run(&self, stop: &CancellationToken) -> Result<End> {
        let tasks_stop = stop.child_token();
        let decide = async {
            let _stops_the_tasks = tasks_stop.drop_guard_ref();
            let work = async {
                while self.machine.check_ready().await.is_err() {
                    tokio::time::sleep(READY_POLL).await;
                }
                self.record_first_start()?;
                tokio::select! {
                    due = restart::wait_until_due(self) => due.map(|()| End::Restart),
                    failed = join_server::serve(&self.machine) => failed.map(|never| match never {}),
                    never = backup::on_schedule(self) => match never {},
                    never = local_node::approve_serving_certificates(&self.machine) => match never {},
                }
            };
            stop.run_until_cancelled(work).await.unwrap_or(Ok(End::Stopped))
        };
        // Joined, not selected: the virtual IP must be released before the process exits.
        tokio::try_join!(decide, virtual_ip::hold_while_leading(&self.machine, tasks_stop.clone())).map(|(end, ())| end)
    }

    fn record_first_start(&self) -> Result<()> {
        // Read again: `init` or `join` may have added a node since this process started.
        let mut machine = Machine::load(&self.machine.dir)?;
        match &mut machine.installation.master {
            Some(master) if !master.has_data || master.force_new_cluster => {
                (master.has_data, master.force_new_cluster) = (true, false);
                machine.save()
            }
            _ => Ok(()),
        }
    }
}
