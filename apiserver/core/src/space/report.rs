//! What `/xebec.io/v1/selfcheck` and the metrics show of the ledger.

use serde::Serialize;

/// One server's account of the namespaces.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Why namespaces are refused, if they are.
    pub shortage: Option<Shortage>,
    /// Those that are refused, and then the largest.
    pub namespaces: Vec<NamespaceUsage>,
}

/// What has run short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Shortage {
    /// The store's quota or disk.
    Space,
    /// This master's.
    Memory,
}

/// One of the largest namespaces.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceUsage {
    /// Its name.
    pub name: String,
    /// Of its objects.
    pub stored_bytes: u64,
    /// What they count toward the limit on memory.
    pub memory_bytes: u64,
    /// Of their recent history.
    pub rewritten_bytes: u64,
    /// Whether it may not grow, or has to write less often.
    pub is_refused: bool,
}
