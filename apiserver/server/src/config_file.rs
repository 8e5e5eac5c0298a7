//! Reading configuration files, and noticing when they change.

use crate::Error;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Interval at which a reloadable file is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A YAML or JSON file, and the content that is in effect.
pub struct ConfigFile {
    path: PathBuf,
    content: Vec<u8>,
}

impl ConfigFile {
    /// Reads the file.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let content = std::fs::read(path).map_err(|error| file_error(path, error.to_string()))?;
        Ok(Self { path: path.to_owned(), content })
    }

    /// Passes the document to `parse`; errors get the file's name.
    pub fn parse<T>(&self, parse: impl FnOnce(Value) -> Result<T, String>) -> Result<T, Error> {
        document(&self.content).and_then(parse).map_err(|reason| file_error(&self.path, reason))
    }

    /// Calls `apply` with each new document, for ever. If it fails, the previous configuration stays in effect, and the
    /// call is retried: it may have failed on a backend that is not up yet.
    pub async fn watch<F>(mut self, apply: impl Fn(Value) -> F)
    where
        F: Future<Output = Result<(), String>>,
    {
        let mut previous = None;
        let mut last_error = None::<String>;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let result = match tokio::fs::read(&self.path).await {
                Ok(content) if content == self.content => Ok(()),
                // A half-written file can be valid YAML. Only content seen twice in a row is applied.
                Ok(content) if previous.as_ref() != Some(&content) => {
                    previous = Some(content);
                    Ok(())
                }
                Ok(content) => async { apply(document(&content)?).await }.await.map(|()| {
                    tracing::info!(file = %self.path.display(), "configuration reloaded");
                    self.content = content;
                }),
                Err(error) => Err(error.to_string()),
            };

            let error = result.err();
            if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
                tracing::error!(file = %self.path.display(), error, "failed to reload configuration; keeping the previous one");
            }
            last_error = error;
        }
    }
}

/// The error of a file that a flag names.
pub fn file_error(path: &Path, reason: String) -> Error {
    Error::File { path: path.to_owned(), reason }
}

/// The parser's own messages may quote a value, such as a key: only the position is passed on.
fn document(content: &[u8]) -> Result<Value, String> {
    let document = xebec_yaml::read(content).map_err(|error| match error {
        xebec_yaml::Error::Invalid { line, .. } => format!("invalid YAML at line {line}"),
        other => other.to_string(),
    })?;

    match document.duplicate_keys.first().and_then(|duplicate| duplicate.split(':').next()) {
        Some(line) => Err(format!("duplicate key at {line}")),
        None => Ok(document.value),
    }
}
