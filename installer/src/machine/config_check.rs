//! Comparison of config.yaml with the machine and with its cluster.

use std::{net::IpAddr, path::Path};

use anyhow::{Result, bail, ensure};
use xebec_installer_core::{args, settings::Settings};

use super::{API_PORT, Machine, SETTINGS_FILE, config::Config, kubernetes_version, named_files::NamedFiles, preflight};
use crate::{commands::CheckArgs, files};

/// The machine's copy of the cluster's settings. A node's is from its join. Fails if this binary cannot serve the cluster.
pub fn cluster_settings(machine: &Machine) -> Result<Option<Settings>> {
    let has_served = machine.installation.master.as_ref().is_some_and(|master| master.has_data);
    let noted: Option<Settings> = files::read_json(&machine.dir.join(SETTINGS_FILE))?;
    noted.map(|settings| kubernetes_version::without_note(settings, has_served)).transpose()
}

impl Machine {
    /// Checks that a master can listen on the address that it was installed with.
    ///
    /// # Errors
    /// No interface has it.
    pub fn check_address(&self) -> Result<()> {
        let address = self.installation.address;
        ensure!(
            preflight::has_address(address),
            "this machine does not have the address {address}; if it has another for good, see \"A master has a new address\" \
             on the disaster recovery page"
        );
        Ok(())
    }

    /// Compares the configuration with the cluster's ranges and domain.
    ///
    /// # Errors
    /// It contradicts them, so no service may start with it.
    pub fn check_settings(&self) -> Result<()> {
        match cluster_settings(self)?.and_then(|cluster| self.config.settings().conflict(&cluster)) {
            Some(conflict) => bail!("{conflict}"),
            None => Ok(()),
        }
    }
}

/// What a master must not start with.
pub fn check_start(machine: &Machine) -> Result<()> {
    let has_data = machine.installation.master.as_ref().is_some_and(|master| master.has_data);
    ensure!(
        !has_data || super::store_dir::has_member(&machine.store_dir()),
        "{} is missing or empty, but this master has had data; check dataDir and mount its disk, or replace the master: \
         `xebec member remove {}` on another master, then `xebec join` here",
        machine.store_dir().display(),
        machine.installation.name
    );
    machine.check_settings()
}

/// A master's own tasks, such as backups and the virtual IP, reach its API server at 127.0.0.1:6443, and the others at its address.
pub fn check_api_address(config: &Config) -> Result<()> {
    let flag = |name| args::value(&config.args.apiserver, name);
    if let Some(address) = flag("bind-address") {
        ensure!(
            address.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()),
            "args.apiserver: bind-address={address} would cut the master off from its own API server; use a firewall instead"
        );
    }
    if let Some(port) = flag("secure-port") {
        ensure!(port.parse() == Ok(API_PORT), "args.apiserver: secure-port={port}, but masters use {API_PORT}");
    }

    let listened: Vec<_> = config
        .args
        .store
        .iter()
        .map(|arg| args::split(arg))
        .filter(|(flag, _)| *flag == "listen-client-urls")
        .collect();
    if !listened.is_empty() {
        let is_local = |url: &str| {
            ["127.0.0.1:2379", "0.0.0.0:2379", "[::]:2379", "localhost:2379"]
                .iter()
                .any(|local| url == format!("https://{local}"))
        };
        ensure!(
            listened.iter().flat_map(|(_, urls)| urls.split(',')).any(is_local),
            "args.store: listen-client-urls would cut the master off from its own store; add https://127.0.0.1:2379"
        );
    }
    Ok(())
}

/// Everything that can be checked without the store. Returns the machine as its services would load it.
pub fn check_files(dir: &Path, check_args: CheckArgs) -> Result<Machine> {
    ensure!(
        !super::config_trial::is_file_lost(dir),
        "config.yaml is missing or empty; the master puts the last good one back"
    );
    let machine = Machine::load(dir)?;
    check_args(&machine.config)?;
    check_start(&machine)?;

    if machine.installation.master.is_none() {
        NamedFiles::read(&machine).require_for_node()?;
        return Ok(machine);
    }

    check_api_address(&machine.config)?;
    NamedFiles::read(&machine).require_for_master(machine.installation.node.is_some())?;
    if let Some(cluster) = cluster_settings(&machine)?
        && let Some(difference) = machine.config.settings().differences(&cluster).first()
    {
        bail!("{difference}");
    }
    Ok(machine)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{
        machine::{LAST_GOOD_FILE, config::FILE_NAME},
        testing,
    };

    #[test]
    fn an_edited_range_stops_a_start_and_an_edited_virtual_ip_only_the_check() {
        let (dir, machine) = testing::machine("");
        files::write_json(&dir.path().join(SETTINGS_FILE), &machine.config.settings()).unwrap();
        check_files(dir.path(), &|_| Ok(())).unwrap();

        for (key, value, starts) in
            [("serviceCIDR", "10.43.0.0/16", false), ("domain", "a.test", false), ("virtualIP", "192.0.2.9", true)]
        {
            fs::write(dir.path().join(FILE_NAME), format!("cluster: {{{key}: {value}}}")).unwrap();
            assert!(check_files(dir.path(), &|_| Ok(())).err().unwrap().to_string().contains(key));
            assert_eq!(check_start(&Machine::load(dir.path()).unwrap()).is_ok(), starts);
        }
    }

    #[test]
    fn a_flag_that_moves_the_api_server_fails_the_check() {
        for (arg, is_valid) in
            [("'bind-address=::'", true), ("bind-address=192.0.2.1", false), ("secure-port=443", false)]
        {
            let (dir, _) = testing::machine(&format!("args: {{apiserver: [{arg}]}}"));
            assert_eq!(check_files(dir.path(), &|_| Ok(())).is_ok(), is_valid, "{arg}");
        }
    }

    #[test]
    fn commands_find_the_data_behind_a_broken_file() {
        let (dir, machine) = testing::machine("");
        fs::create_dir_all(machine.master_dir()).unwrap();
        fs::copy(dir.path().join(FILE_NAME), dir.path().join(LAST_GOOD_FILE)).unwrap();

        for text in ["dataDri: /a", "dataDir: /nonexistent"] {
            fs::write(dir.path().join(FILE_NAME), text).unwrap();
            assert_eq!(Machine::find(dir.path()).unwrap().unwrap().config, machine.config);
        }
    }
}
