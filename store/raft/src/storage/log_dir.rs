//! A member's log on a disk of its own (etcd `--wal-dir`): `log` in the member's directory is then a link to where it lies, so that
//! whoever looks for the log finds it, with the flag or without.

use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf, absolute},
};

use xebec_store_log::make_dirs;

use crate::{
    cluster::identity::{MemberMetadata, member_dir},
    error::StartError,
};

/// The log's directory in a member's.
pub(crate) const LOG_DIR: &str = "log";

/// Where `wal_dir` puts a member's log; nothing if that is within the member's own directory, where it is anyway. A directory of its
/// own in there: etcd's files may lie beside it, or a disk's `lost+found`.
///
/// # Errors
/// The operating system does not say where the directories are.
pub(crate) fn separate_log_dir(data_dir: &Path, wal_dir: &Path) -> Result<Option<PathBuf>, StartError> {
    let whole = |path: &Path| absolute(path).map_err(|error| failed(path, &error.to_string()));
    let wal_dir = whole(wal_dir)?;
    Ok((!wal_dir.starts_with(whole(&member_dir(data_dir))?)).then(|| wal_dir.join(LOG_DIR)))
}

/// Puts the log of the member in `data_dir` under `wal_dir`, before the member starts. A log that is there already is not moved:
/// that is the operator's to do, who knows what else uses the disks.
///
/// # Errors
/// The log is elsewhere, or gone; the text says what to do.
pub fn place_log(data_dir: &Path, wal_dir: &Path) -> Result<(), StartError> {
    match separate_log_dir(data_dir, wal_dir)? {
        Some(target) => link_log(&member_dir(data_dir), &target),
        None => Ok(()),
    }
}

/// Lets the log of the member whose own directory this is lie in `target`.
pub(crate) fn link_log(member_dir: &Path, target: &Path) -> Result<(), StartError> {
    let link = member_dir.join(LOG_DIR);
    let io = |path: &Path| {
        let path = path.to_owned();
        move |error: std::io::Error| failed(&path, &error.to_string())
    };
    match fs::read_link(&link) {
        Ok(found) if found == target && target.is_dir() => return Ok(()),
        Ok(found) if found == target && !has_no_member(member_dir) => return Err(gone(target)),
        // It was moved, together with its disk perhaps; or no member has ever begun here.
        Ok(found) if !found.exists() && (holds_anything(target) || has_no_member(member_dir)) => {
            fs::remove_file(&link).map_err(io(&link))?;
        }
        Ok(found) => return Err(moves(&found, target)),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        // A directory, and no link.
        Err(_) if holds_anything(&link) => return Err(moves(&link, target)),
        Err(_) => fs::remove_dir(&link).map_err(io(&link))?,
    }
    make_dirs(member_dir).map_err(io(member_dir))?;
    make_dirs(target).map_err(io(target))?;
    std::os::unix::fs::symlink(target, &link).map_err(io(&link))?;
    File::open(member_dir).and_then(|dir| dir.sync_all()).map_err(io(member_dir))
}

/// Misses a log that lies apart, before a new one is begun in its place.
///
/// # Errors
/// Where it was.
pub(crate) fn find_log(member_dir: &Path) -> Result<(), StartError> {
    match fs::read_link(member_dir.join(LOG_DIR)) {
        Ok(target) if !target.is_dir() => Err(gone(&target)),
        _ => Ok(()),
    }
}

/// Whether no member was ever started in a directory, so that no log can be missing.
fn has_no_member(member_dir: &Path) -> bool {
    matches!(MemberMetadata::read(member_dir), Ok(None))
}

fn gone(log_dir: &Path) -> StartError {
    failed(log_dir, "the Raft log directory is missing; check that its disk is mounted")
}

/// Whether there is anything in a directory. One that cannot be read counts as full.
pub(crate) fn holds_anything(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

fn moves(from: &Path, to: &Path) -> StartError {
    let above = to.parent().unwrap_or(to).display();
    let (from, to) = (from.display(), to.display());
    StartError::Config(format!(
        "--wal-dir: this member's log is in {from}. Move it while the member is stopped: mkdir -p {above} && mv -T {from} {to}"
    ))
}

fn failed(path: &Path, reason: &str) -> StartError {
    StartError::File { path: path.to_owned(), reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::identity::Identity;

    fn text(outcome: Result<(), StartError>) -> String {
        outcome.unwrap_err().to_string()
    }

    fn begin(data_dir: &Path) {
        MemberMetadata::new(Identity { member: 1, cluster: 2 }).write(&member_dir(data_dir)).unwrap();
    }

    #[test]
    fn a_log_lies_where_it_was_put_and_is_missed_when_its_disk_is_gone() {
        let dir = tempfile::TempDir::new().unwrap();
        let (data, disk, other) = (dir.path().join("data"), dir.path().join("disk"), dir.path().join("other"));
        begin(&data);
        place_log(&data, &disk).unwrap();
        place_log(&data, &disk).unwrap();
        assert!(!holds_anything(&data.join("member/log")));
        fs::write(data.join("member/log/state"), "x").unwrap();
        assert!(disk.join("log/state").exists());
        assert!(text(place_log(&data, &other)).contains("mv "), "it is not left behind");
        fs::rename(&disk, &other).unwrap();
        assert!(text(place_log(&data, &disk)).contains("mounted"), "no new one is begun");
        assert!(text(find_log(&data.join("member"))).contains("mounted"), "nor if the flag is left out");
        let empty = dir.path().join("empty");
        fs::create_dir_all(empty.join("log")).unwrap();
        assert!(text(place_log(&data, &empty)).contains("mv "), "nor in a directory where it was not moved");
        place_log(&data, &other).unwrap();
        find_log(&data.join("member")).unwrap();
        assert!(data.join("member/log/state").exists());
    }

    #[test]
    fn a_link_that_leads_nowhere_is_made_anew_where_no_member_has_begun() {
        let dir = tempfile::TempDir::new().unwrap();
        let (data, disk) = (dir.path().join("data"), dir.path().join("disk"));
        place_log(&data, &disk).unwrap();
        fs::remove_dir_all(&disk).unwrap();
        place_log(&data, &disk).unwrap();
        assert!(disk.join("log").is_dir());
        begin(&data);
        fs::remove_dir_all(&disk).unwrap();
        assert!(text(place_log(&data, &disk)).contains("mounted"));
    }

    #[test]
    fn a_log_beside_the_keyspace_is_moved_by_the_operator() {
        let dir = tempfile::TempDir::new().unwrap();
        let (data, disk) = (dir.path().join("data"), dir.path().join("disk"));
        let log = data.join("member/log");
        fs::create_dir_all(&log).unwrap();
        fs::write(log.join("state"), "x").unwrap();
        assert!(text(place_log(&data, &disk)).contains("mv "));
        fs::create_dir(&disk).unwrap();
        fs::rename(&log, disk.join("log")).unwrap();
        place_log(&data, &disk).unwrap();
        assert!(log.join("state").exists());
        place_log(&data, &data.join("member/wal")).unwrap();
    }
}
