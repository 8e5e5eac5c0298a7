//! Changes of what all masters must have alike, their settings and their manifests, and the checks on them.

use std::{collections::BTreeSet, fs, path::PathBuf};

use anyhow::{Result, ensure};
use serde_json::json;
use xebec_machine::files::write_atomically;

use super::{
    cluster::{Cluster, SERVE_MAX, STEP_MAX, words},
    host::Host,
};

/// The flag that edits change, up to its value.
const FLAG: &str = "max-requests-inflight=";
/// Of the manifests' ConfigMaps. A file is named as its ConfigMap, perhaps with a suffix.
const NAME_PREFIX: &str = "manifest-";

/// Gives the flag a new value in this host's config.yaml only.
pub fn edit(host: &Host) -> Result<()> {
    let entry = format!("{FLAG}{}", rand::random_range(501..100_000));
    host.write_config(|config| config["args"] = json!({"apiserver": [entry]}))
}

/// Two operators force different edits at the same moment. Either may win.
pub fn apply_at_once(cluster: &Cluster, hosts: [&Host; 2]) -> Result<()> {
    let mut commands = Vec::new();
    for host in hosts {
        edit(host)?;
        commands.push(host.spawn(&words("config apply --force"))?);
    }
    commands.iter_mut().try_for_each(|command| cluster.wait(command, STEP_MAX).map(drop))
}

/// Adds, renames and removes a manifest on `own` while `absent` is down.
pub fn change_manifests(cluster: &Cluster, own: &Host, absent: &Host) -> Result<()> {
    let renamed = add_manifest(cluster, absent)?;
    let removed = add_manifest(cluster, own)?;
    wait_for_manifests(cluster)?;
    absent.kill()?;

    let new_name = renamed.replace(".yaml", ".renamed.yaml");
    fs::rename(manifests_dir(own).join(&renamed), manifests_dir(own).join(&new_name))?;
    fs::remove_file(manifests_dir(own).join(&removed))?;
    cluster.ledger().manifests.retain(|file| *file != renamed && *file != removed);
    cluster.ledger().manifests.insert(new_name);
    add_manifest(cluster, own)?;

    // As the manual says: first the file, then its objects.
    cluster.retry(SERVE_MAX, || {
        cluster.client.delete_config_map(own, object_of(&removed)).ok();
        check_manifests(cluster, Some(absent))
    })
}

/// Returns the file's name.
fn add_manifest(cluster: &Cluster, host: &Host) -> Result<String> {
    let file = format!("{NAME_PREFIX}{:08x}.yaml", rand::random::<u32>());
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": object_of(&file)}});
    write_atomically(&manifests_dir(host).join(&file), object.to_string(), 0o600)?;
    cluster.ledger().manifests.insert(file.clone());
    Ok(file)
}

fn object_of(file: &str) -> &str {
    file.split('.').next().unwrap_or(file)
}

fn manifests_dir(host: &Host) -> PathBuf {
    host.config_dir().join("manifests")
}

/// Checks that all masters have become ready with the same settings, and have exactly the manifests that were not removed.
pub fn check(cluster: &Cluster) -> Result<()> {
    let mut values = Vec::new();
    for host in &cluster.hosts {
        // Release 0.2 keeps no such file.
        let running = fs::read_to_string(host.config_dir().join("config.last-good.yaml")).unwrap_or_default();
        values.push(
            running.split_once(FLAG).map(|(_, rest)| rest.chars().take_while(char::is_ascii_digit).collect::<String>()),
        );
    }
    ensure!(
        values.iter().all(|value| *value == values[0]),
        "`xebec status` is content, but the masters run {FLAG}{values:?}"
    );

    wait_for_manifests(cluster)
}

fn wait_for_manifests(cluster: &Cluster) -> Result<()> {
    cluster.retry(SERVE_MAX, || check_manifests(cluster, None))
}

fn check_manifests(cluster: &Cluster, absent: Option<&Host>) -> Result<()> {
    let wanted = cluster.ledger().manifests.clone();
    for host in cluster.hosts.iter().filter(|host| absent.is_none_or(|absent| absent.name != host.name)) {
        let entries = fs::read_dir(manifests_dir(host)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let files: BTreeSet<_> = names.filter(|name| name.ends_with(".yaml")).collect();
        ensure!(files == wanted, "{} has the manifests {files:?}, not {wanted:?}", host.name);

        let mut objects = cluster.client.config_maps(host)?;
        objects.retain(|name| name.starts_with(NAME_PREFIX));
        ensure!(
            objects.iter().eq(wanted.iter().map(|file| object_of(file))),
            "{} has {objects:?} for {wanted:?}",
            host.name
        );
    }
    Ok(())
}

/// A copy of a master's disk boots at another address, and is reset there. The original must stay a member.
pub fn boot_and_reset_clone(cluster: &Cluster, original: &Host) -> Result<()> {
    original.service().stop()?;
    let clone = original.clone_machine()?;
    original.start()?;
    cluster.check_writes(original)?;

    let booted = cluster.wait(&mut clone.spawn(&words("run master"))?, SERVE_MAX)?;
    ensure!(booted.output.contains("does not have the address"), "a clone's master said: {}", booted.output);
    cluster.require(&clone, &words("reset --yes"))?;

    let members = cluster.require(original, &words("member list"))?;
    ensure!(members.contains(&format!("{} ", original.name)), "the reset of a clone has removed the original");
    Ok(())
}
