//! What binds an undo to the plan that its user has seen.

use crate::Selection;
use crate::documents::UndoOptions;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fmt;

/// The revision of a plan, and a hash of what it selects. In a busy cluster a selection without an end grows all the time, so
/// the revision ends it. The hash tells whether another server's journal has the same changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// No later change is selected, or overwritten.
    pub horizon: i64,
    hash: String,
}

impl Digest {
    /// `selected` are the revisions of the selected changes.
    pub fn of(selection: &Selection, options: UndoOptions, horizon: i64, selected: &BTreeSet<i64>) -> Self {
        // Gaps may be allowed only after the plan has shown them.
        let options = UndoOptions { allow_gaps: false, ..options };
        let hash = Sha256::digest(serde_json::json!([selection, options, selected]).to_string());

        let hex: Vec<String> = hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        Self { horizon, hash: hex.concat() }
    }

    /// `None` if no plan has such a digest.
    pub fn parse(text: &str) -> Option<Self> {
        let (horizon, hash) = text.split_once('-')?;
        Some(Self { horizon: horizon.parse().ok()?, hash: hash.to_owned() })
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.horizon, self.hash)
    }
}
