//! `--wal-dir`: the Raft log on a separate disk. `log` in the member's directory is then a symlink, so the log is found
//! with or without the flag.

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

/// The log's directory inside the member's.
pub(crate) const LOG_DIR: &str = "log";

/// The log's directory under `wal_dir`; `None` if that is inside the member's directory. It is a subdirectory, because
/// etcd's files or `lost+found` may be next to it.
///
/// # Errors
/// If the paths cannot be made absolute.
pub(crate) fn separate_log_dir(data_dir: &Path, wal_dir: &Path) -> Result<Option<PathBuf>, StartError> {
    let whole = |path: &Path| absolute(path).map_err(|error| failed(path, &error.to_string()));
    let wal_dir = whole(wal_dir)?;
    Ok((!wal_dir.starts_with(whole(&member_dir(data_dir))?)).then(|| wal_dir.join(LOG_DIR)))
}

/// Links the member's log to `wal_dir` before the start. An existing log is not moved: that is left to the operator,
/// who knows what else uses the disks.
///
/// # Errors
/// If the log is elsewhere or missing. The message says what to do.
pub fn place_log(data_dir: &Path, wal_dir: &Path) -> Result<(), StartError> {
    match separate_log_dir(data_dir, wal_dir)? {
        Some(target) => link_log(&member_dir(data_dir), &target),
        None => Ok(()),
    }
}

/// Makes the log of `member_dir` a symlink to `target`.
pub(crate) fn link_log(member_dir: &Path, target: &Path) -> Result<(), StartError> {
    let link = member_dir.join(LOG_DIR);
    let io = |path: &Path| {
        let path = path.to_owned();
        move |error: std::io::Error| failed(&path, &error.to_string())
    };

    match fs::read_link(&link) {
        Ok(found) if found == target && target.is_dir() => return Ok(()),
        Ok(found) if found == target && !has_no_member(member_dir) => return Err(gone(target)),
        // The log was moved, possibly with its disk, or no member was ever started here.
        Ok(found) if !found.exists() && (holds_anything(target) || has_no_member(member_dir)) => {
            fs::remove_file(&link).map_err(io(&link))?;
        }
        Ok(found) => return Err(moves(&found, target)),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        // A real directory, not a symlink.
        Err(_) if holds_anything(&link) => return Err(moves(&link, target)),
        Err(_) => fs::remove_dir(&link).map_err(io(&link))?,
    }

    make_dirs(member_dir).map_err(io(member_dir))?;
    make_dirs(target).map_err(io(target))?;
    std::os::unix::fs::symlink(target, &link).map_err(io(&link))?;
    File::open(member_dir).and_then(|dir| dir.sync_all()).map_err(io(member_dir))
}

/// Fails if the log's symlink dangles, before an empty log could be created in its place.
///
/// # Errors
/// Names the missing directory.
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

/// Whether a directory has entries. An unreadable one counts as non-empty.
pub(crate) fn holds_anything(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

fn moves(from: &Path, to: &Path) -> StartError {
    let above = to.parent().unwrap_or(to).display();
    let from = from.display();
    let to = to.display();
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
    fn a_separate_log_is_linked_and_reported_when_its_disk_is_missing() {
        let dir = tempfile::TempDir::new().unwrap();
        let data = dir.path().join("data");
        let disk = dir.path().join("disk");
        let other = dir.path().join("other");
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
    fn a_dangling_link_is_replaced_only_if_no_member_was_ever_started() {
        let dir = tempfile::TempDir::new().unwrap();
        let data = dir.path().join("data");
        let disk = dir.path().join("disk");
        place_log(&data, &disk).unwrap();
        fs::remove_dir_all(&disk).unwrap();
        place_log(&data, &disk).unwrap();
        assert!(disk.join("log").is_dir());
        begin(&data);
        fs::remove_dir_all(&disk).unwrap();
        assert!(text(place_log(&data, &disk)).contains("mounted"));
    }

    #[test]
    fn an_existing_log_must_be_moved_by_the_operator() {
        let dir = tempfile::TempDir::new().unwrap();
        let data = dir.path().join("data");
        let disk = dir.path().join("disk");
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
