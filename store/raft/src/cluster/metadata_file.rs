//! A running member's metadata, cached in memory and persisted in the `identity` file.

use std::{collections::BTreeMap, path::PathBuf};

use parking_lot::Mutex;

use crate::{
    cluster::identity::{MemberMetadata, Stage},
    error::StartError,
    types::MemberId,
};

/// The metadata and its directory.
#[derive(Debug)]
pub(crate) struct MemberMetadataFile {
    dir: PathBuf,
    metadata: Mutex<MemberMetadata>,
}

impl MemberMetadataFile {
    pub fn new(dir: PathBuf, metadata: MemberMetadata) -> Self {
        Self { dir, metadata: Mutex::new(metadata) }
    }

    pub fn metadata(&self) -> MemberMetadata {
        self.metadata.lock().clone()
    }

    pub fn incarnation(&self) -> u64 {
        self.metadata.lock().incarnation
    }

    /// Whether this member may vote and acknowledge.
    pub fn takes_part(&self) -> bool {
        self.metadata.lock().stage == Stage::Active
    }

    /// Moves to another stage, persisting it first. Blocks on the disk.
    pub fn advance(&self, stage: Stage, witnesses: Option<BTreeMap<MemberId, u64>>) -> Result<(), StartError> {
        let mut metadata = self.metadata.lock();
        let mut next = MemberMetadata { stage, ..metadata.clone() };
        if let Some(witnesses) = witnesses {
            next.witnesses = witnesses;
        }
        next.write(&self.dir)?;
        *metadata = next;
        Ok(())
    }
}
