//! Reading configuration files, and noticing when they change.

use crate::Error;
use serde_json::Value;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;
use xebec_yaml::Configuration;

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

    /// Passes the document to `parse`; errors get the file's name, and the line of the key that they begin with.
    pub fn parse<T, E: Display>(&self, parse: impl FnOnce(Value) -> Result<T, E>) -> Result<T, Error> {
        self.decode(Configuration::parse(&self.content), parse)
    }

    /// As [`Self::parse`], but a repeated key is only a warning, and its last value counts.
    pub fn parse_with_repeated_keys<T, E: Display>(
        &self,
        parse: impl FnOnce(Value) -> Result<T, E>,
    ) -> Result<T, Error> {
        let file = Configuration::parse_with_repeated_keys(&self.content);
        for key in file.iter().flat_map(|file| &file.repeated_keys) {
            tracing::warn!(file = %self.path.display(), key, "a key is repeated; its last value counts");
        }
        self.decode(file, parse)
    }

    fn decode<T, E: Display>(
        &self,
        file: Result<Configuration, String>,
        parse: impl FnOnce(Value) -> Result<T, E>,
    ) -> Result<T, Error> {
        let parsed = file.and_then(|file| parse(file.value.clone()).map_err(|error| file.locate(&error.to_string())));
        parsed.map_err(|reason| file_error(&self.path, reason))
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
                Ok(content) => {
                    let applied = async {
                        let file = Configuration::parse(&content)?;
                        apply(file.value.clone()).await.map_err(|reason| file.locate(&reason))
                    };
                    applied.await.map(|()| {
                        tracing::info!(file = %self.path.display(), "configuration reloaded");
                        self.content = content;
                    })
                }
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
