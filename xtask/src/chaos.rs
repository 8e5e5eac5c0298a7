//! `cargo xtask chaos`: builds `xebec`, and runs `xebec chaos`.

use std::{os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context as _, Result, bail};
use xebec_failpoints::VARIABLE;
use xebec_machine::preflight;

use crate::{
    build::{self, Need, Profile},
    failpoints,
};

/// Flags that name an existing binary or cluster.
const EXTERNAL_FLAGS: [&str; 4] = ["--endpoints", "--kubeconfig", "--etcd", "--binary"];

/// Runs `xebec chaos` with these arguments, except `--failpoint BUG`, which enables a bug in the processes under test.
pub fn run(arguments: &[String]) -> Result<()> {
    let (bug, arguments) = split(arguments)?;
    // Network namespaces need root and system packages; without root, members share the loopback address.
    build::install_missing(if preflight::is_root() { Need::Cluster } else { Need::Build })?;

    let mut command = Command::new(build::xebec(Profile::Release)?);
    command.arg("chaos").args(&arguments);
    if let Some(bug) = bug {
        if let Some(named) =
            EXTERNAL_FLAGS.iter().find(|flag| arguments.iter().any(|argument| argument.starts_with(*flag)))
        {
            bail!("--failpoint builds its own binary and cannot be combined with {named}");
        }
        // Members and masters inherit the variable from the run.
        command.arg("--binary").arg(failpoints::mutable()?).env(VARIABLE, bug);
    }

    Err(command.exec()).context("cannot start xebec")
}

/// Separates the value of `--failpoint`, or of its former name `--mutation`, from the other arguments.
fn split(arguments: &[String]) -> Result<(Option<String>, Vec<String>)> {
    let mut bug = None;
    let mut others = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.strip_prefix("--failpoint").or_else(|| word.strip_prefix("--mutation")) {
            Some("") => bug = Some(words.next().context("--failpoint takes a bug's name")?.clone()),
            Some(rest) if rest.starts_with('=') => bug = Some(rest[1..].to_owned()),
            _ => others.push(word.clone()),
        }
    }
    Ok((bug, others))
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn the_bug_is_found_wherever_it_stands() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let others = words("--time 5s --faults none");
        for text in ["--failpoint a --time 5s --faults none", "--time 5s --mutation=a --faults none"] {
            assert_eq!(split(&words(text)).expect("is right"), (Some("a".to_owned()), others.clone()));
        }
        assert_eq!(split(&others).expect("is right"), (None, others.clone()));
        assert!(split(&words("--time 5s --mutation")).is_err());
    }
}
