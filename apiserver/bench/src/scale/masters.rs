//! The processes of three masters on the loopback address.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

use super::stock;
use crate::{compare::side::Programs, credentials::Credentials, processes::Process};

pub const MASTERS: usize = 3;
/// The default range is enough for only 256 nodes.
pub const CLUSTER_CIDR: &str = "10.128.0.0/9";
/// What Xebec's control loops and the stock ones log when they win an election.
const ELECTED: [&str; 2] = ["became the leader", "successfully acquired lease"];

pub struct Master {
    pub name: String,
    pub data_dir: PathBuf,
    pub api_port: u16,
    pub store_port: u16,
    pub peer_port: u16,
    /// Those that the benchmark started; they may have children.
    pub processes: Vec<Process>,
    /// `None` for a stock master.
    command: Option<Command>,
    /// Set while it is killed.
    last_log: Option<PathBuf>,
}

/// Starts the masters. `arguments` are further ones of `xebec master`.
pub fn start(programs: Programs<'_>, dir: &Path, credentials: &Credentials, arguments: &[&str]) -> Result<Vec<Master>> {
    let mut masters: Vec<Master> = (0..MASTERS).map(|index| Master::new(dir, format!("m{index}"))).collect();
    let members: Vec<_> = masters.iter().map(|master| format!("{}={}", master.name, url(master.peer_port))).collect();
    let members = members.join(",");

    if matches!(programs, Programs::Stock { .. }) {
        stock::start(programs, &mut masters, &members, dir, credentials)?;
        return Ok(masters);
    }

    for master in &mut masters {
        let health_ports = xebec_machine::free_ports(2);
        let mut command = programs.command(
            "master",
            &[
                ("name", &master.name),
                ("cert-dir", &credentials.file("")),
                ("data-dir", &master.data_dir.display().to_string()),
                ("advertise-address", "127.0.0.1"),
                ("secure-port", &master.api_port.to_string()),
                ("store-client-port", &master.store_port.to_string()),
                ("store-peer-port", &master.peer_port.to_string()),
                ("scheduler-health-address", &format!("127.0.0.1:{}", health_ports[0])),
                ("controllers-health-address", &format!("127.0.0.1:{}", health_ports[1])),
                ("initial-cluster", &members),
                ("cluster-cidr", CLUSTER_CIDR),
            ],
        );
        command.args(arguments);
        master.command = Some(command);
        master.start(dir)?;
    }
    Ok(masters)
}

pub fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}

impl Master {
    fn new(dir: &Path, name: String) -> Self {
        let ports = xebec_machine::free_ports(3);
        Self {
            data_dir: dir.join(&name),
            name,
            api_port: ports[0],
            store_port: ports[1],
            peer_port: ports[2],
            processes: Vec::new(),
            command: None,
            last_log: None,
        }
    }

    /// Its log goes on where it ended.
    pub fn start(&mut self, dir: &Path) -> Result<()> {
        let command = self.command.as_mut().context("a stock master cannot be restarted")?;
        self.processes.push(Process::start(dir, &self.name, command)?);
        self.last_log = None;
        Ok(())
    }

    /// From its next start on, it runs in the cgroup with this `cgroup.procs`.
    pub fn start_in_cgroup(&mut self, processes_file: PathBuf) -> Result<()> {
        let master = self.command.as_ref().context("a stock master cannot be restarted")?;
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0" && exec "$@""#]).arg(processes_file);
        command.arg(master.get_program()).args(master.get_args());
        self.command = Some(command);
        Ok(())
    }

    /// Lets it exit by itself.
    pub async fn stop(&mut self) -> Result<()> {
        let process = self.processes.pop().context("the master does not run")?;
        self.last_log = Some(process.log.clone());
        process.stop().await
    }

    /// The kernel kills its children.
    pub fn kill(&mut self) {
        self.last_log = self.processes.pop().map(|process| process.log.clone());
    }

    /// How often its scheduler or controllers have become the leader. Logs show a term that a Lease's reader would miss.
    pub fn terms(&self) -> Result<usize> {
        let mut terms = 0;
        for log in self.processes.iter().map(|process| &process.log).chain(&self.last_log) {
            let log = fs::read_to_string(log)?;
            terms += ELECTED.into_iter().map(|phrase| log.matches(phrase).count()).sum::<usize>();
        }
        Ok(terms)
    }
}
