//! The data of a stopped master's store member, whose Raft log may be on a disk of its own.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xebec_installer_core::args;

use super::{Machine, MasterInstallation, TEST_COPY_FILE, program};
use crate::{
    backup::archive::{Contents, STORE_DIR},
    files,
};

/// The part of a store's data directory that holds all its state, and the log in it.
const MEMBER_DIR: &str = "member";
const LOG_DIR: &str = "member/log";
/// Files without content, which hold disk space for a member. It makes them again when it runs.
const RESERVE_FILES: [&str; 2] = ["member/reserve", "member/reserve-to-start"];

/// Followed by the time.
const ASIDE_STEM: &str = "replaced";

/// A member that failed to join has only an empty log.
pub fn has_member(store_dir: &Path) -> bool {
    ["member/keyspace", "member/snap", LOG_DIR].iter().any(|part| files::has_entries(&store_dir.join(part)))
        || store_dir.join("member/identity").exists()
}

/// A new directory for data that a command replaces. Only the operator deletes it.
pub fn create_aside(machine: &Machine) -> Result<PathBuf> {
    let dir = files::unused_name(&machine.config.data_dir.join(ASIDE_STEM));
    files::create_dir(&dir, 0o700)?;
    Ok(dir)
}

/// The store that was last moved aside on this machine, of the cluster with this fingerprint. A test copy's does not count.
pub fn last_aside(machine: &Machine, fingerprint: &str) -> Option<PathBuf> {
    let entries = machine.config.data_dir.read_dir().ok()?.flatten();
    let aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(ASIDE_STEM));
    let is_of_cluster = |dir: &PathBuf| {
        has_member(&dir.join(STORE_DIR))
            && !dir.join(TEST_COPY_FILE).exists()
            && Contents::read(dir).is_ok_and(|contents| contents.keys.fingerprint() == fingerprint)
    };
    aside.map(|entry| entry.path()).filter(is_of_cluster).max().map(|dir| dir.join(STORE_DIR))
}

pub async fn export(store_dir: &Path, snapshot: &Path) -> Result<()> {
    program::run(program::store(&["export", "--data-dir"]).arg(store_dir).arg(snapshot)).await.map(drop)
}

/// Makes `store_dir` a store of one member with the snapshot's data, at `revision` or above.
pub async fn build(
    machine: &Machine,
    member: &MasterInstallation,
    snapshot: &Path,
    revision: i64,
    store_dir: &Path,
) -> Result<()> {
    let mut restore = program::store(&["snapshot", "restore", "--name", &machine.installation.name]);
    restore.args(["--initial-cluster", &member.initial_cluster, "--initial-cluster-token", &member.cluster_token]);
    restore.args(["--initial-advertise-peer-urls", &machine.peer_url(), "--bump-revision-to", &revision.to_string()]);
    program::run(restore.arg("--data-dir").arg(store_dir).arg(snapshot)).await.map(drop)
}

fn separate_log(machine: &Machine) -> Option<PathBuf> {
    machine.store_dir().join(LOG_DIR).read_link().ok().filter(|log| log.exists())
}

/// Moves the member aside with the keys and the configuration, in the form that `xebec restore` takes.
pub fn move_aside(machine: &Machine) -> Result<()> {
    if !machine.store_dir().join(MEMBER_DIR).exists() {
        return Ok(());
    }

    // First, so that this works on a full disk.
    for name in RESERVE_FILES {
        files::remove_file(&machine.store_dir().join(name))?;
    }

    let dir = create_aside(machine)?;
    if machine.is_test_copy() {
        files::write(&dir.join(TEST_COPY_FILE), "")?;
    }
    match Contents::of(machine) {
        Ok(contents) => contents.write(&dir)?,
        Err(error) => errln!("warning: the old store is kept without its keys: {error:#}"),
    }

    // Until the log follows, the member's link still leads to it.
    let log = separate_log(machine);
    let store = dir.join(STORE_DIR);
    files::move_dir(&machine.store_dir().join(MEMBER_DIR), &store.join(MEMBER_DIR))?;
    if let Some(log) = log {
        files::remove_file(&store.join(LOG_DIR))?;
        files::move_dir(&log, &store.join(LOG_DIR))?;
    }

    errln!("moved the old store and its keys to {0}; `xebec restore {0}` brings them back", dir.display());
    Ok(())
}

/// Makes the member in `new_store` the machine's own.
pub fn move_in(machine: &Machine, new_store: &Path) -> Result<()> {
    // The member links to it when it starts.
    if let Some(wal_dir) = args::value(&machine.config.args.store, "wal-dir")
        && new_store.join(LOG_DIR).exists()
    {
        let log = Path::new(wal_dir).join("log");
        if files::has_entries(&log) {
            let kept = files::unused_name(&log.with_added_extension("replaced"));
            files::move_dir(&log, &kept)?;
            errln!("moved an old Raft log to {}", kept.display());
        }
        files::move_dir(&new_store.join(LOG_DIR), &log)?;
    }

    files::move_dir(&new_store.join(MEMBER_DIR), &machine.store_dir().join(MEMBER_DIR))
}

pub fn delete(machine: &Machine) -> Result<()> {
    if let Some(log) = separate_log(machine) {
        files::remove_dir(&log)?;
    }
    files::remove_dir_atomically(&machine.store_dir().join(MEMBER_DIR))
}
