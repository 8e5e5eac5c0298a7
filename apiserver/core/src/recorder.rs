//! What handling a request has to say besides its result: warnings for the client, annotations for the audit log.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Characters of all warnings of one response; further ones are dropped (upstream's `truncateAtTotalRunes`).
const WARNINGS_CHARS_MAX: usize = 4096;
/// Characters of one warning once they do not all fit (upstream's `truncateItemRunes`).
const TRUNCATED_WARNING_CHARS_MAX: usize = 256;
/// Warnings, and audit annotations, that are kept for one request.
const ENTRIES_MAX: usize = 256;

/// Collects the warnings and audit annotations of one request.
#[derive(Debug, Default)]
pub struct Recorder {
    warnings: Mutex<Vec<String>>,
    annotations: Mutex<BTreeMap<String, String>>,
    waited: Mutex<std::time::Duration>,
}

impl Recorder {
    /// Adds a warning, unless it is there already: admission runs again after a conflict.
    pub fn warn(&self, warning: impl Into<String>) {
        let warning: String = warning.into().chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        let mut warnings = self.warnings.lock();
        if !warning.is_empty() && warnings.len() < ENTRIES_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Adds time that was spent in a queue or a webhook.
    pub fn add_wait(&self, time: std::time::Duration) {
        *self.waited.lock() += time;
    }

    /// The sum of [`Self::add_wait`].
    pub fn waited(&self) -> std::time::Duration {
        *self.waited.lock()
    }

    /// Adds several warnings.
    pub fn warn_all(&self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            self.warn(warning);
        }
    }

    /// Adds an audit annotation. The first value of a key stays.
    pub fn annotate(&self, key: impl Into<String>, value: impl Into<String>) {
        let mut annotations = self.annotations.lock();
        if annotations.len() < ENTRIES_MAX {
            annotations.entry(key.into()).or_insert_with(|| value.into());
        }
    }

    /// The warnings to send, truncated as upstream truncates them.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.warnings.lock();
        if warnings.iter().map(|warning| warning.chars().count()).sum::<usize>() <= WARNINGS_CHARS_MAX {
            return warnings.clone();
        }
        let mut sent = 0;
        let truncated = warnings.iter().map(|warning| warning.chars().take(TRUNCATED_WARNING_CHARS_MAX).collect());
        let fits = |warning: &String| {
            let has_space = sent < WARNINGS_CHARS_MAX;
            sent += warning.chars().count();
            has_space
        };
        truncated.take_while(fits).collect()
    }

    /// The audit annotations.
    pub fn annotations(&self) -> BTreeMap<String, String> {
        self.annotations.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_distinct_single_lines_of_bounded_size() {
        let recorder = Recorder::default();
        recorder.warn_all(["a\nb", "a\nb", ""].map(String::from));
        assert_eq!(recorder.warnings(), ["a b"]);
        recorder.warn_all((0..1000).map(|n| format!("{n}{}", "x".repeat(1000))));
        let sent: usize = recorder.warnings().iter().map(String::len).sum();
        assert!((WARNINGS_CHARS_MAX..WARNINGS_CHARS_MAX + TRUNCATED_WARNING_CHARS_MAX).contains(&sent), "{sent}");
    }
}
