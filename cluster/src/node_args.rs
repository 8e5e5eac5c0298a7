//! The user's flags for a node's agent. They are kept in the host's directory, so that every start has them.

use std::{fs, io, path::Path};

use anyhow::{Context as _, Result};
use xebec_machine::{files::write_atomically, shell};

use crate::{Cluster, ClusterSpec, Host};

const FILE: &str = "node-args.json";

/// Gives one node these flags in place of its earlier ones. If they differ, its agent is stopped, for the caller to start.
///
/// # Errors
/// The agent does not take a flag, or the file cannot be written.
pub fn set_node_args(cluster: &Cluster, host: &Host, arguments: &[String]) -> Result<()> {
    let before = load(&cluster.spec, host)?;
    if save(&cluster.spec, &host.dir, arguments)? != before {
        cluster.component(host).stop()?;
    }
    Ok(())
}

/// Sets the flags of the nodes that have none of their own, such as those that join later.
pub(crate) fn set_default(spec: &ClusterSpec, arguments: &[String]) -> Result<()> {
    save(spec, &spec.dir, arguments).map(drop)
}

fn save(spec: &ClusterSpec, dir: &Path, arguments: &[String]) -> Result<Vec<String>> {
    let given = arguments.iter().filter(|argument| !argument.is_empty());
    let flags: Vec<String> = given.map(|argument| format!("--{}", argument.trim_start_matches('-'))).collect();

    // The parser reads every flag before it reaches the last.
    let words: Vec<&str> = ["node"].into_iter().chain(flags.iter().map(String::as_str)).chain(["--help"]).collect();
    shell::run(&spec.binary.to_string_lossy(), &words).context("invalid --node-arg")?;

    let path = dir.join(FILE);
    let text = serde_json::to_vec(&flags)?;
    fs::create_dir_all(dir)
        .and_then(|()| write_atomically(&path, text, 0o600))
        .with_context(|| format!("failed to write {}", path.display()))?;
    Ok(flags)
}

pub(crate) fn load(spec: &ClusterSpec, host: &Host) -> Result<Vec<String>> {
    for path in [&host.dir, &spec.dir].map(|dir| dir.join(FILE)) {
        let failed = || format!("failed to read {}", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => return serde_json::from_slice(&read.with_context(failed)?).with_context(failed),
        }
    }
    Ok(Vec::new())
}

/// The agent's command line with the user's flags.
pub(crate) fn apply(spec: &ClusterSpec, host: &Host, argv: Vec<String>) -> Result<Vec<String>> {
    Ok(merged(argv, load(spec, host)?))
}

fn merged(mut argv: Vec<String>, given: Vec<String>) -> Vec<String> {
    argv.retain(|own| given.iter().all(|flag| flag.split('=').next() != own.split('=').next()));
    argv.extend(given);
    argv
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_replaces_the_clusters_own_of_that_name() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let argv = merged(words("node --cluster-dns=a --cluster-domain=b"), words("--cluster-dns=c --disable-dns"));
        assert_eq!(argv, words("node --cluster-domain=b --cluster-dns=c --disable-dns"));
    }
}
