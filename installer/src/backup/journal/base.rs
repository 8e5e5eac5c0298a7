//! A master's note of its newest scheduled archive. That may be encrypted, so nobody here can look into it later.

use anyhow::Result;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{backup::directory::Archive, files, machine::Machine};

/// In a master's data directory.
const FILE: &str = "backup-base.json";

/// The archive that the journal's copy continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Base {
    pub store_id: u64,
    /// It has this revision, and maybe a few later ones.
    pub revision: i64,
    pub taken: Timestamp,
    pub bytes: u64,
}

impl Base {
    pub fn note(&self, machine: &Machine) -> Result<()> {
        files::write_json(&machine.master_dir().join(FILE), self)
    }

    /// `None` unless the note is of the newest scheduled one of `archives`, which an earlier release may have taken.
    pub fn among(machine: &Machine, archives: &[Archive]) -> Option<Self> {
        let base: Self = files::read_json(&machine.master_dir().join(FILE)).ok()??;
        let newest = archives.iter().rfind(|archive| archive.is_scheduled)?;
        (newest.taken.as_second() == base.taken.as_second()).then_some(base)
    }
}
