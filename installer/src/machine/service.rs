//! A machine's services: systemd units, or background processes where systemd is not running.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use xebec_machine::{
    process::{Launch, Slot},
    shell,
};

use super::Machine;
use crate::Role;
use crate::files::{self, remove_file};

/// Variables for the services, such as `AWS_*` and `HTTPS_PROXY`.
pub(crate) const ENVIRONMENT_FILE: &str = "/etc/default/xebec";
/// If this variable is set, the services are background processes although systemd is running.
const NO_SYSTEMD_VARIABLE: &str = "XEBEC_NO_SYSTEMD";
/// The master's supervisor sends the watchdog's pings, stops its children in order, and restarts one that ran out of memory.
const SUPERVISOR_SETTINGS: &str = "WatchdogSec=60\nNotifyAccess=main\nKillMode=mixed\nOOMPolicy=continue\n";
const LOCAL_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";

/// The names and texts of the units in a package.
pub fn packaged_units() -> [(String, String); 2] {
    [Role::Master, Role::Worker]
        .map(|role| (unit_name(role), unit(role, "/usr/bin/xebec".as_ref(), super::CONFIG_DIR.as_ref())))
}

/// The name of a role's unit.
fn unit_name(role: Role) -> String {
    format!("xebec-{}.service", role.component())
}

fn unit(role: Role, binary: &Path, config_dir: &Path) -> String {
    let (description, after, settings) = match role {
        Role::Master => ("master: store, API server, scheduler and controllers", "", SUPERVISOR_SETTINGS),
        Role::Worker => ("node: kubelet, service proxy and DNS", " containerd.service crio.service", ""),
    };
    format!(
        "[Unit]\nDescription=Xebec {description}\nWants=network-online.target\n\
         After=network-online.target time-sync.target{after}\nStartLimitIntervalSec=0\n\n\
         [Service]\nType=exec\nExecStart={binary:?} run {} --config-dir {config_dir:?}\nRestart=always\nRestartSec=2\n\
         EnvironmentFile=-{ENVIRONMENT_FILE}\n{settings}\
         LimitNOFILE=1048576\nTasksMax=infinity\nOOMScoreAdjust=-999\n\n[Install]\nWantedBy=multi-user.target\n",
        role.component()
    )
}

/// sd_booted(3)
pub(crate) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir() && env::var_os(NO_SYSTEMD_VARIABLE).is_none()
}

/// The master or the node agent of a machine.
pub(crate) struct Service {
    role: Role,
    config_dir: PathBuf,
    /// `None` under systemd.
    process: Option<Slot>,
}

impl Service {
    pub fn new(machine: &Machine, role: Role) -> Self {
        let process = (!has_systemd()).then(|| Slot::new(&machine.config.data_dir, role.component()));
        Self { role, config_dir: machine.dir.clone(), process }
    }

    /// Starts the service unless it is running, and under systemd at every boot.
    pub fn start(&self) -> Result<()> {
        let binary = env::current_exe().context("failed to find this program")?;
        if let Some(slot) = &self.process {
            if let Some(dir) = slot.log().parent() {
                files::create_dir(dir, 0o755)?;
            }

            let binary = binary.to_string_lossy();
            let dir = self.config_dir.to_string_lossy();
            let argv = [&binary, "run", self.role.component(), "--config-dir", &dir].map(String::from).into();
            return slot.start(&Launch { argv, network_namespace: None, env: Vec::new() }).map(drop);
        }

        let name = unit_name(self.role);
        let text = unit(self.role, &binary, &self.config_dir);
        let path = Path::new(LOCAL_UNITS).join(&name);
        // A local copy would hide the unit of later packages.
        if !fs::read_to_string(Path::new(PACKAGED_UNITS).join(&name)).is_ok_and(|packaged| packaged == text) {
            xebec_machine::files::write_atomically(&path, text, 0o644)
                .with_context(|| format!("failed to write {}", path.display()))?;
        }

        shell::run("systemctl", &["daemon-reload"])?;
        shell::run("systemctl", &["enable", "--now", &name]).map(drop)
    }

    pub fn stop(&self) -> Result<()> {
        let name = unit_name(self.role);
        match &self.process {
            Some(slot) => slot.stop(),
            None if shell::succeeds("systemctl", &["cat", &name]) => {
                shell::run("systemctl", &["stop", &name]).map(drop)
            }
            None => Ok(()),
        }
    }

    /// Under systemd it completes although this process is interrupted.
    pub fn restart(&self) -> Result<()> {
        if self.process.is_none() {
            return shell::run("systemctl", &["restart", &unit_name(self.role)]).map(drop);
        }
        self.stop()?;
        self.start()
    }

    /// Stops the service, and removes what [`Self::start`] made.
    pub fn remove(&self) -> Result<()> {
        if let Some(slot) = &self.process {
            slot.stop()?;
            return remove_file(slot.log());
        }
        let name = unit_name(self.role);
        if shell::succeeds("systemctl", &["cat", &name]) {
            shell::run("systemctl", &["disable", "--now", &name])?;
        }
        remove_file(&Path::new(LOCAL_UNITS).join(&name))?;
        shell::run("systemctl", &["daemon-reload"]).map(drop)
    }

    pub fn is_running(&self) -> bool {
        match &self.process {
            Some(slot) => slot.pid().is_some(),
            None => shell::succeeds("systemctl", &["is-active", "--quiet", &unit_name(self.role)]),
        }
    }

    /// Fails with the end of the log if the process has exited.
    pub fn check_running(&self) -> Result<()> {
        match &self.process {
            Some(slot) => slot.ensure_running(),
            None if self.is_running() => Ok(()),
            None => bail!("{} exited; the end of its log:\n{}", unit_name(self.role), self.last_log_lines(15)?),
        }
    }

    pub fn last_log_lines(&self, count: usize) -> Result<String> {
        let lines = format!("--lines={count}");
        match &self.process {
            Some(slot) => shell::run("tail", &[&lines, &slot.log().to_string_lossy()]),
            None => shell::run("journalctl", &["--no-pager", "--output=cat", &lines, "--unit", &unit_name(self.role)]),
        }
    }

    /// A command or file that shows the log.
    pub fn log(&self) -> String {
        let journal = || format!("journalctl -u {}", unit_name(self.role));
        self.process.as_ref().map_or_else(journal, |slot| slot.log().display().to_string())
    }

    /// Whether something restarts the service after a crash or a reboot.
    pub fn is_supervised(&self) -> bool {
        self.process.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_master_has_a_watchdog() {
        let [(_, master), (_, node)] = packaged_units();
        for line in ["WatchdogSec=60", "NotifyAccess=main", "KillMode=mixed", "OOMPolicy=continue"] {
            assert!(master.lines().any(|found| found == line) && !node.contains(line), "{line}");
        }
        assert!(master.contains("\nEnvironmentFile=-/etc/default/xebec\n"));
    }
}
