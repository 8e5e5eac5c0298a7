//! What the user's own faults and workloads have in common: their flags' syntax, and their environment
//! (`docs/testing/chaos-commands.md`).

use std::{
    ffi::OsString,
    fs::File,
    path::{Path, PathBuf},
    process::Stdio,
    str::FromStr,
};

use anyhow::{Context as _, Error, Result, ensure};
use tokio::process::Command;
use xebec_pki::ClientTls;

/// A shell command with a name, from `NAME=COMMAND`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCommand {
    pub(crate) name: String,
    pub(crate) command: String,
}

impl FromStr for OwnCommand {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, command) = text.split_once('=').context("expected NAME=COMMAND")?;
        let is_allowed = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
        ensure!(!name.is_empty() && name.chars().all(is_allowed), "a name has lower-case letters, digits and hyphens");
        ensure!(!command.trim().is_empty(), "the command is empty");
        Ok(Self { name: name.to_owned(), command: command.to_owned() })
    }
}

/// What commands are told about the run.
#[derive(Clone)]
pub(crate) struct CommandEnvironment {
    log: PathBuf,
    endpoints: Vec<String>,
    variables: Vec<(String, OsString)>,
}

impl CommandEnvironment {
    /// `endpoints` are the URLs of the store's members, or of the API servers.
    pub(crate) fn new(folder: &Path, seed: u64, endpoints: Vec<String>) -> Self {
        let joined = endpoints.join(",");
        let environment = Self { log: folder.join("commands.log"), endpoints, variables: Vec::new() };
        environment.with("FOLDER", folder).with("SEED", seed.to_string()).with("ENDPOINTS", joined)
    }

    /// Adds the variable `XEBEC_CHAOS_<name>`.
    pub(crate) fn with(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.variables.push((format!("XEBEC_CHAOS_{name}"), value.into()));
        self
    }

    pub(crate) fn with_tls(mut self, tls: Option<&ClientTls>) -> Self {
        let Some(tls) = tls else { return self };
        for (name, path) in [("CACERT", Some(&tls.ca)), ("CERT", tls.cert.as_ref()), ("KEY", tls.key.as_ref())] {
            if let Some(path) = path {
                self = self.with(name, path);
            }
        }
        self
    }

    pub(crate) fn endpoint(&self, index: usize) -> Option<&str> {
        self.endpoints.get(index).map(String::as_str)
    }

    pub(crate) fn log_path(&self) -> &Path {
        &self.log
    }

    pub(crate) fn log(&self) -> Result<File> {
        let opened = File::options().create(true).append(true).open(&self.log);
        opened.with_context(|| format!("failed to open {}", self.log.display()))
    }

    /// `sh -c COMMAND`, in a process group of its own: Ctrl-C must stop the run, and not the command that heals its fault.
    pub(crate) fn shell(&self, command: &str) -> Result<Command> {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).envs(self.variables.iter().cloned());
        shell.stdin(Stdio::null()).stderr(self.log()?).process_group(0).kill_on_drop(true);
        Ok(shell)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_ends_at_the_first_equals_sign() {
        let own: OwnCommand = "reboot=MODE=hard ./reboot.sh".parse().unwrap();
        assert_eq!((own.name.as_str(), own.command.as_str()), ("reboot", "MODE=hard ./reboot.sh"));

        for invalid in ["./reboot.sh", "MODE=hard ./reboot.sh", "=true", "reboot="] {
            assert!(invalid.parse::<OwnCommand>().is_err(), "{invalid}");
        }
    }
}
