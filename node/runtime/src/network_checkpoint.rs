//! A JSON file in `DATA_DIR/network` with a copy of the masters' state, or of this node's (ADR 0090). It can be deleted at any time.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use serde::{Serialize, de::DeserializeOwned};
use xebec_machine::files::write_atomically;

#[derive(Clone)]
pub(crate) struct Checkpoint {
    dir: PathBuf,
    file_name: String,
}

impl Checkpoint {
    pub(crate) fn new(data_dir: &Path, name: &str) -> Self {
        Self { dir: data_dir.join("network"), file_name: format!("{name}.json") }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(&self.file_name)
    }

    /// `None` if the file is missing or invalid.
    pub(crate) fn load<T: DeserializeOwned>(&self) -> Option<T> {
        match fs::read(self.path()).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(content) => Some(content),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(path = %self.path().display(), %error, "failed to load a checkpoint; waiting for the masters");
                None
            }
        }
    }

    /// The time since it was saved or touched.
    pub(crate) fn age(&self) -> Option<Duration> {
        fs::metadata(self.path()).ok()?.modified().ok()?.elapsed().ok()
    }

    pub(crate) async fn touch(&self) {
        let path = self.path();
        let touching = tokio::task::spawn_blocking(move || fs::File::open(path)?.set_modified(SystemTime::now()));
        if let Err(error) = touching.await.map_err(io::Error::other).flatten() {
            tracing::debug!(path = %self.path().display(), %error, "failed to touch a checkpoint");
        }
    }

    /// Returns whether it succeeded. If not, the old file is removed: after a restart it would replace newer rules.
    pub(crate) async fn save(&self, content: &impl Serialize) -> bool {
        let bytes = serde_json::to_vec(content);
        let checkpoint = self.clone();
        let writing = tokio::task::spawn_blocking(move || {
            fs::create_dir_all(&checkpoint.dir)?;
            write_atomically(&checkpoint.path(), bytes?, 0o600)
        });
        let Err(error) = writing.await.map_err(io::Error::other).flatten() else { return true };

        let is_removed = fs::remove_file(self.path()).is_ok();
        tracing::warn!(path = %self.path().display(), %error, is_removed, "failed to save a checkpoint");
        false
    }
}
