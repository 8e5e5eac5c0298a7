//! Runs `nft`, and keeps tables in place that a firewall's reload may have removed.

use std::{io, time::Duration};

use tokio::process::Command;

use crate::process;

/// Time between two checks that a table is still there.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long `nft` may take; a first transaction for thousands of Services takes minutes.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Applies a transaction, all of it or nothing.
pub async fn apply(transaction: &str) -> io::Result<()> {
    process::output(Command::new("nft").args(["-f", "-"]), transaction.as_bytes(), TIMEOUT).await.map(drop)
}

/// Whether the kernel would take a transaction. It changes nothing.
pub(crate) async fn check(transaction: &str) -> io::Result<()> {
    process::output(Command::new("nft").args(["--check", "-f", "-"]), transaction.as_bytes(), TIMEOUT).await.map(drop)
}

/// A table without the elements of its sets. Fails if it does not exist.
pub(crate) async fn list(family: &str, table: &str) -> io::Result<String> {
    let listed =
        process::output(Command::new("nft").args(["--terse", "list", "table", family, table]), &[], TIMEOUT).await?;
    Ok(String::from_utf8_lossy(&listed).into_owned())
}

/// A map with its elements, as numbers. Fails if it does not exist.
pub(crate) async fn list_map(family: &str, table: &str, map: &str) -> io::Result<String> {
    let listed =
        process::output(Command::new("nft").args(["--numeric", "list", "map", family, table, map]), &[], TIMEOUT)
            .await?;
    Ok(String::from_utf8_lossy(&listed).into_owned())
}

/// Whether a chain, given as family, table and name, exists and has rules. It must have no hook.
pub(crate) async fn has_rules(chain: [&str; 3]) -> bool {
    let listed =
        process::output(Command::new("nft").args(["--terse", "list", "chain"]).args(chain), &[], TIMEOUT).await;
    // Two lines open the table and the chain, and two close them.
    listed.is_ok_and(|text| text.iter().filter(|byte| **byte == b'\n').count() > 4)
}

/// A table that is replaced as a whole.
pub(crate) struct Table {
    /// For [`has_rules`].
    probe: [&'static str; 3],
    applied: Option<String>,
}

impl Table {
    pub(crate) fn new(probe: [&'static str; 3]) -> Self {
        Self { probe, applied: None }
    }

    pub(crate) fn has(&self, transaction: &str) -> bool {
        self.applied.as_deref() == Some(transaction)
    }

    /// Applies `transaction` unless it was the last one applied.
    pub(crate) async fn set(&mut self, transaction: String) -> io::Result<()> {
        if !self.has(&transaction) {
            self.applied = None;
            apply(&transaction).await?;
            self.applied = Some(transaction);
        }
        Ok(())
    }

    /// Makes the next [`Self::set`] apply its transaction if the table has lost its rules.
    pub(crate) async fn check(&mut self) {
        let has_chain = self.applied.as_ref().is_some_and(|applied| applied.contains(self.probe[2]));
        if has_chain && !has_rules(self.probe).await {
            tracing::warn!(table = self.probe[1], "nftables rules were removed by another program; restoring them");
            self.applied = None;
        }
    }
}
