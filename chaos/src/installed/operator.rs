//! An operator who does what `xebec status` says, and nothing else.

use std::fs;

use anyhow::{Context as _, Result, bail};
use xebec_machine::files;

use super::{
    cluster::{Cluster, STEP_MAX, words},
    host::Host,
};

pub const CONTENT: &str = "Nothing needs attention.";

/// Returns when `xebec status` is content on all three hosts.
pub fn follow_advice(cluster: &Cluster) -> Result<()> {
    let healed = cluster.retry(STEP_MAX, || {
        let mut complaints = String::new();
        for host in cluster.members() {
            let status = cluster.run(host, &words("status"))?.output;
            if status.contains(CONTENT) {
                continue;
            }

            complaints += &format!("\non {}:\n{status}", host.name);
            if let Err(error) = follow(cluster, host, &status) {
                complaints += &format!("{error:#}");
            }
        }
        if !complaints.is_empty() {
            bail!(complaints);
        }
        Ok(())
    });
    healed.context("following the advice of `xebec status` does not heal the cluster")?;

    for host in &cluster.hosts {
        host.set_left_out(false);
    }
    Ok(())
}

/// Acts on the advice of one run of `status`. For the rest, such as an API server that is not ready yet, the operator waits.
fn follow(cluster: &Cluster, host: &Host, status: &str) -> Result<()> {
    let says = |advice: &str| status.contains(advice);
    if says("This master is no longer a member") {
        // Another master's advice is to add one.
        return Ok(());
    }

    for other in &cluster.hosts {
        let name = &other.name;
        if says(&format!("{name} has a configuration error")) {
            let last_good = fs::read(other.config_dir().join("config.last-good.yaml"))?;
            files::write_atomically(&other.config_dir().join("config.yaml"), last_good, 0o600)?;
        }
        if says(&format!("{name} is down")) || (says("This master does not respond") && *name == host.name) {
            other.start()?;
        }
        if says(&format!("{name} was restored as a separate cluster")) {
            other.service().stop()?;
            cluster.require(host, &words(&format!("member remove {name}")))?;
            return join(cluster, other, host);
        }
    }
    if says("is down") || says("does not respond") {
        return Ok(());
    }

    for other in &cluster.hosts {
        let must_apply = ["has an edit that is not applied", "failed with the cluster's configuration"];
        if must_apply.iter().any(|advice| says(&format!("{} {advice}", other.name))) {
            return apply(cluster, other);
        }

        let is_listed = status.lines().any(|line| line.starts_with(&format!("{}  ", other.name)));
        if says(&format!("repeat `xebec join` on {}", other.address)) || (says("add masters") && !is_listed) {
            return join(cluster, other, host);
        }
    }
    for command in ["certs rotate", "backup", "upgrade"] {
        if says(&format!("`xebec {command}`")) {
            cluster.run(host, &words(command))?;
        }
    }
    Ok(())
}

/// Makes a cluster of the three hosts.
pub fn install(cluster: &Cluster) -> Result<()> {
    let [first, others @ ..] = &cluster.hosts;
    cluster.require(first, &words(&format!("init --name {} --address {}", first.name, first.address)))?;
    others.iter().try_for_each(|host| join(cluster, host, first))
}

fn join(cluster: &Cluster, host: &Host, master: &Host) -> Result<()> {
    cluster.require(host, &cluster.join_command(host, master)?)?;
    host.set_left_out(false);
    Ok(())
}

fn apply(cluster: &Cluster, host: &Host) -> Result<()> {
    if cluster.run(host, &words("config apply"))?.output.contains("`xebec config rollback --edit`") {
        cluster.run(host, &words("config rollback --edit"))?;
    }
    Ok(())
}
