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
    let (description, after) = match role {
        Role::Master => ("master: store, API server, scheduler and controllers", ""),
        Role::Worker => ("node: kubelet, service proxy and DNS", " containerd.service crio.service"),
    };
    format!(
        "[Unit]\nDescription=Xebec {description}\nWants=network-online.target\n\
         After=network-online.target{after}\nStartLimitIntervalSec=0\n\n\
         [Service]\nType=exec\nExecStart={binary:?} run {} --config-dir {config_dir:?}\nRestart=always\nRestartSec=2\n\
         LimitNOFILE=1048576\nTasksMax=infinity\nOOMScoreAdjust=-999\n\n[Install]\nWantedBy=multi-user.target\n",
        role.component()
    )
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
        // sd_booted(3)
        let has_systemd = Path::new("/run/systemd/system").is_dir();
        let process = (!has_systemd).then(|| Slot::new(&machine.config.data_dir, role.component()));
        Self { role, config_dir: machine.dir.clone(), process }
    }

    /// Starts the service unless it is running, and under systemd at every boot.
    pub fn start(&self) -> Result<()> {
        let binary = env::current_exe().context("failed to find this program")?;
        if let Some(slot) = &self.process {
            slot.log().parent().map(fs::create_dir_all).transpose()?;
            let (binary, dir) = (binary.to_string_lossy(), self.config_dir.to_string_lossy());
            let argv = [&binary, "run", self.role.component(), "--config-dir", &dir].map(String::from).into();
            return slot.start(&Launch { argv, network_namespace: None, env: Vec::new() }).map(drop);
        }
        let (name, text) = (unit_name(self.role), unit(self.role, &binary, &self.config_dir));
        let path = Path::new(LOCAL_UNITS).join(&name);
        // A local copy would hide the unit of later packages.
        if !fs::read_to_string(Path::new(PACKAGED_UNITS).join(&name)).is_ok_and(|packaged| packaged == text) {
            fs::write(&path, text).with_context(|| format!("failed to write {}", path.display()))?;
        }
        shell::run("systemctl", &["daemon-reload"])?;
        shell::run("systemctl", &["enable", "--now", &name]).map(drop)
    }

    pub fn stop(&self) -> Result<()> {
        self.process
            .as_ref()
            .map_or_else(|| shell::run("systemctl", &["stop", &unit_name(self.role)]).map(drop), Slot::stop)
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
            None => {
                let name = unit_name(self.role);
                let log = shell::run("journalctl", &["--no-pager", "--output=cat", "--lines=15", "--unit", &name])?;
                bail!("{name} exited; the end of its log:\n{log}")
            }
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

pub(crate) fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}
