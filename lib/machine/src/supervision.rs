//! What a master's supervisor reports about its children: in memory for its own process, and in a file for all others.

use std::{
    fs, io,
    path::Path,
    sync::{Mutex, PoisonError},
};

use serde::{Deserialize, Serialize};

use crate::files;

/// In the master's data directory, while a child keeps restarting.
const FILE: &str = "restarting-children.json";

static RESTARTING: Mutex<Vec<RestartingChild>> = Mutex::new(Vec::new());

/// A child process that has exited repeatedly, and has not run for long since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestartingChild {
    /// `store`, `apiserver` or `control-loops`.
    pub name: String,
    /// Restarts since it last ran for long.
    pub restarts: u32,
    /// The exit code or signal of its last run, or the limit that it exceeded.
    pub last_exit: String,
}

impl RestartingChild {
    /// The arguments are the fields.
    pub fn new(name: impl Into<String>, restarts: u32, last_exit: impl Into<String>) -> Self {
        Self { name: name.into(), restarts, last_exit: last_exit.into() }
    }
}

/// The children of this process that keep restarting.
pub fn restarting() -> Vec<RestartingChild> {
    RESTARTING.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Sets what [`restarting`] returns.
pub fn set_restarting(children: Vec<RestartingChild>) {
    *RESTARTING.lock().unwrap_or_else(PoisonError::into_inner) = children;
}

/// What the supervisor with this data directory last wrote; nothing if there is no readable report.
pub fn read(data_dir: &Path) -> Vec<RestartingChild> {
    let report = fs::read(data_dir.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&report).unwrap_or_default()
}

/// Sets what [`read`] returns.
///
/// # Errors
/// The file cannot be written or removed.
pub fn write(data_dir: &Path, children: &[RestartingChild]) -> io::Result<()> {
    let path = data_dir.join(FILE);
    if !children.is_empty() {
        return files::write_atomically(&path, serde_json::to_vec(children)?, 0o644);
    }

    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
