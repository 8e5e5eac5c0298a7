//! Finding and removing cgroups.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The cgroup of a host's pods in every hierarchy (version 1, 2 or hybrid). The root cgroup is never
/// found: it holds the whole machine's processes, which callers must not end or remove.
pub fn find(cgroup_root: &str) -> Vec<PathBuf> {
    let hierarchies = Path::new("/sys/fs/cgroup");
    let relative = cgroup_root.trim_start_matches('/');
    if relative.is_empty() {
        return Vec::new();
    }

    let mut candidates = vec![hierarchies.join(relative)];
    if let Ok(entries) = fs::read_dir(hierarchies) {
        candidates.extend(entries.flatten().map(|entry| entry.path().join(relative)));
    }
    candidates.retain(|path| path.is_dir());
    candidates
}

/// Adds the processes of a cgroup and its descendants to `pids`.
pub fn collect_pids(cgroup: &Path, pids: &mut Vec<i32>) {
    let procs = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    pids.extend(procs.lines().filter_map(|line| line.parse::<i32>().ok()));
    for child in subdirectories(cgroup) {
        collect_pids(&child, pids);
    }
}

/// Removes a cgroup and its descendants, as far as they have no processes.
pub fn remove(cgroup: &Path) {
    for child in subdirectories(cgroup) {
        remove(&child);
    }
    remove_empty(cgroup);
}

/// Removes a cgroup unless it is in use.
pub fn remove_empty(cgroup: &Path) {
    if let Err(error) = fs::remove_dir(cgroup) {
        tracing::debug!(cgroup = %cgroup.display(), %error, "failed to remove the cgroup");
    }
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_cgroup_is_never_found() {
        for root in ["", "/", "//"] {
            assert!(find(root).is_empty(), "{root:?}");
        }
    }
}
