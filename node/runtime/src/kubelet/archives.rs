//! Importing the image archives of `--image-dir`.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::process::Command;

use crate::{process, runtime::RuntimeError};

/// Bound on importing one archive.
const IMPORT_MAX: Duration = Duration::from_secs(300);

/// Brings images into the runtime that no registry has.
#[async_trait]
pub trait ImageImporter: Send + Sync + 'static {
    /// Imports every new or changed archive, and returns their number.
    async fn import_new(&self) -> Result<usize, RuntimeError>;
    /// The names of the images in the archives. They cannot be pulled, so they are never garbage-collected.
    async fn names(&self) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }
}

/// Imports OCI archives with containerd's `ctr`, since CRI has no import.
pub struct CtrImporter {
    dir: PathBuf,
    socket: String,
    imported: Mutex<HashMap<PathBuf, (SystemTime, u64)>>,
    busy: tokio::sync::Mutex<()>,
}

impl CtrImporter {
    /// An importer of the archives in `dir` into the containerd at `endpoint`.
    pub fn new(dir: &Path, endpoint: &str) -> Self {
        let socket = endpoint.strip_prefix("unix://").unwrap_or(endpoint).to_owned();
        Self { dir: dir.to_owned(), socket, imported: Mutex::default(), busy: tokio::sync::Mutex::default() }
    }

    fn new_archives(&self) -> std::io::Result<Vec<(PathBuf, (SystemTime, u64))>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            let path = entry.path();
            if path.extension().is_some_and(|extension| extension == "tar") {
                let metadata = entry.metadata()?;
                let version = (metadata.modified()?, metadata.len());
                if self.imported.lock().get(&path) != Some(&version) {
                    found.push((path, version));
                }
            }
        }

        found.sort();
        Ok(found)
    }
}

#[async_trait]
impl ImageImporter for CtrImporter {
    async fn import_new(&self) -> Result<usize, RuntimeError> {
        let _one_at_a_time = self.busy.lock().await;
        let failed = |error: std::io::Error| RuntimeError::Failed(format!("{}: {error}", self.dir.display()));
        let archives = self.new_archives().map_err(failed)?;
        let count = archives.len();

        for (path, version) in archives {
            let mut command = Command::new("ctr");
            command.args(["-n", "k8s.io", "-a", &self.socket, "images", "import"]).arg(&path);
            let imported = process::output(&mut command, &[], IMPORT_MAX).await;
            imported.map_err(|error| RuntimeError::Failed(format!("{}: {error}", path.display())))?;

            tracing::info!(archive = %path.display(), "image archive imported");
            self.imported.lock().insert(path, version);
        }
        Ok(count)
    }

    async fn names(&self) -> Result<Vec<String>, RuntimeError> {
        self.import_new().await?;
        let archives: Vec<PathBuf> = self.imported.lock().keys().filter(|path| path.exists()).cloned().collect();
        let mut names = Vec::new();
        for archive in archives {
            names.extend(image_names(&archive).await?);
        }
        Ok(names)
    }
}

/// The image names in an OCI archive's index, or in the manifest that `docker save` writes.
async fn image_names(archive: &Path) -> Result<Vec<String>, RuntimeError> {
    let mut names = Vec::new();
    let mut is_read = false;
    for member in ["index.json", "./index.json", "manifest.json"] {
        let output = process::output(Command::new("tar").arg("-xOf").arg(archive).arg(member), &[], IMPORT_MAX).await;
        let Some(document) = output.ok().and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok()) else {
            continue;
        };

        is_read = true;
        for entry in document.get("manifests").unwrap_or(&document).as_array().into_iter().flatten() {
            let annotated = ["io.containerd.image.name", "org.opencontainers.image.ref.name"].iter();
            let annotated = annotated.filter_map(|key| entry["annotations"].get(key)).take(1);
            let found = annotated.chain(entry["RepoTags"].as_array().into_iter().flatten());
            names.extend(found.filter_map(Value::as_str).map(str::to_owned));
        }
    }

    if is_read { Ok(names) } else { Err(RuntimeError::Failed(format!("{}: no image index", archive.display()))) }
}
