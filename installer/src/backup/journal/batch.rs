//! The content of one file of the journal's copy.
//!
//! ```text
//! "XEBECJB1" | sealed( header length u32, little-endian | header as JSON | blocks )
//! ```
//!
//! It is sealed as the keyring is, so only an archive of its cluster opens it, and any damage shows. That key is never rotated, so
//! with `backup.recipients` the whole is also encrypted with age.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use xebec_installer_core::journal_files::Name;
use xebec_journal_core::Block;

use super::shared_state::SharedState;
use crate::machine::{Machine, program};

const MAGIC: &[u8] = b"XEBECJB1";

/// All recorded changes of a range of revisions.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Batch {
    pub store_id: u64,
    pub first_revision: i64,
    pub last_revision: i64,
    /// No change behind the last revision is earlier.
    pub until: Timestamp,
    /// If it has changed since the master's previous batch.
    pub shared: Option<SharedState>,
    /// [`StoreView::shared_changed`](super::StoreView::shared_changed) behind the last revision; `None` if that is unknown.
    pub shared_changed: Option<i64>,
    /// In order, without those that have no change.
    #[serde(skip)]
    pub blocks: Vec<Block>,
}

impl Batch {
    pub fn block_bytes(&self) -> usize {
        self.blocks.iter().map(|block| block.bytes().len()).sum()
    }

    /// The name and the content of its file.
    pub async fn pack(&self, machine: &Machine, sealing_key: &str) -> Result<(Name, Vec<u8>)> {
        let header = serde_json::to_vec(self)?;
        let mut plain = u32::try_from(header.len())?.to_le_bytes().to_vec();
        plain.extend(header);
        for block in &self.blocks {
            plain.extend_from_slice(block.bytes());
        }

        let mut content = MAGIC.to_vec();
        content.extend(xebec_pki::seal(sealing_key, &plain)?);
        let recipients = &machine.config.backup.recipients;
        if !recipients.is_empty() {
            let recipients = recipients.iter().map(|recipient| format!("--recipient={recipient}"));
            content = program::filter(Command::new("age").args(recipients), content).await?;
        }

        let name = Name {
            store_id: self.store_id,
            first_revision: self.first_revision,
            last_revision: self.last_revision,
            until: self.until,
            master: machine.installation.name.clone(),
            is_encrypted: !recipients.is_empty(),
        };
        Ok((name, content))
    }

    /// Verifies a file. `identity` is the file of an age private key.
    pub async fn unpack(name: &Name, mut content: Vec<u8>, sealing_key: &str, identity: Option<&Path>) -> Result<Self> {
        if name.is_encrypted {
            let identity = identity.context("it is encrypted; pass its age private key with --identity")?;
            content =
                program::filter(Command::new("age").args(["--decrypt", "--identity"]).arg(identity), content).await?;
        }

        let sealed = content.strip_prefix(MAGIC).context("it is damaged, or has a later release's format")?;
        let plain = xebec_pki::unseal(sealing_key, sealed).map_err(|_| anyhow!("it is damaged"))?;
        let (length, rest) = plain.split_first_chunk::<4>().context("it has no header")?;
        let (header, blocks) =
            rest.split_at_checked(u32::from_le_bytes(*length) as usize).context("it has no header")?;

        // The parser's message may quote a value.
        let mut batch: Self = serde_json::from_slice(header).map_err(|_| anyhow!("its header is invalid"))?;
        batch.blocks = Block::decode_all(blocks.to_vec())?;
        ensure!(
            (batch.store_id, batch.first_revision, batch.last_revision)
                == (name.store_id, name.first_revision, name.last_revision),
            "it has other revisions than its name says"
        );
        Ok(batch)
    }
}
