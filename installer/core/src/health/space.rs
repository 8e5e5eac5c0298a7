//! What follows from the API servers' accounts of the namespaces' bytes (ADR 196).

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use super::{Check, Finding, finding::printable, servers::Servers};
use crate::names::listed;

/// Namespaces that [`largest`] returns.
const LARGEST_MAX: usize = 10;

/// One API server's account.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Space {
    pub shortage: Option<Shortage>,
    pub namespaces: Vec<NamespaceUsage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Shortage {
    Space,
    Memory,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceUsage {
    pub name: String,
    pub stored_bytes: u64,
    /// What its objects count toward the limit on memory.
    #[serde(default)]
    pub memory_bytes: u64,
    pub rewritten_bytes: u64,
    pub is_refused: bool,
}

/// Each server has counted all objects, but only its own rewrites.
pub fn largest(servers: &Servers) -> Vec<NamespaceUsage> {
    let mut by_name = BTreeMap::<&String, NamespaceUsage>::new();
    for usage in servers.values().flat_map(|server| &server.self_check.space.namespaces) {
        let sum = by_name.entry(&usage.name).or_default();
        *sum = NamespaceUsage {
            name: usage.name.clone(),
            stored_bytes: sum.stored_bytes.max(usage.stored_bytes),
            memory_bytes: sum.memory_bytes.max(usage.memory_bytes),
            rewritten_bytes: sum.rewritten_bytes + usage.rewritten_bytes,
            is_refused: sum.is_refused || usage.is_refused,
        };
    }

    let mut all: Vec<_> = by_name.into_values().collect();
    all.sort_by_key(|usage| {
        Reverse((usage.is_refused, usage.memory_bytes.max(usage.stored_bytes) + usage.rewritten_bytes))
    });
    all.truncate(LARGEST_MAX);
    all
}

pub(super) fn finding(servers: &Servers) -> Option<Finding> {
    let shortage = servers.values().find_map(|server| server.self_check.space.shortage)?;
    let (short, remedy) = match shortage {
        Shortage::Space => ("The store is short of space", "give the store more disk or quota"),
        Shortage::Memory => ("The masters are short of memory for objects", "give them more, and restart them"),
    };

    let all = largest(servers);
    let first = all.first()?;
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let subjects: Vec<_> = all.iter().filter(|usage| usage.is_refused).map(|usage| printable(&usage.name)).collect();
    let effect =
        if subjects.is_empty() { String::new() } else { format!(", so writes in {} are refused", listed(&subjects)) };
    let held_bytes = if shortage == Shortage::Memory { first.memory_bytes } else { first.stored_bytes };

    let message = format!(
        "{short}{effect}. The namespace {} holds {} MiB, and has just rewritten {} MiB: delete objects there, stop what rewrites them, or \
         {remedy}.",
        printable(&first.name),
        mib(held_bytes),
        mib(first.rewritten_bytes),
    );
    Some(Finding { subjects, ..Finding::warning(Check::Space, message) })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::health::servers::Server;

    fn server(shortage: Value, rewritten_mib: u64) -> Server {
        let usage = |name: &str, stored_mib: u64, rewritten_mib: u64| json!({"name": name, "storedBytes": stored_mib << 20, "rewrittenBytes": rewritten_mib << 20, "isRefused": rewritten_mib > 50});
        let space = json!({"shortage": shortage, "namespaces": [usage("quiet", 9, 0), usage("hot", 1, rewritten_mib)]});
        Server { self_check: serde_json::from_value(json!({"space": space})).unwrap(), ..Server::default() }
    }

    #[test]
    fn the_refused_namespace_is_named_with_the_rewrites_at_all_servers() {
        let servers = [("m1".into(), server(Value::Null, 40)), ("m2".into(), server(json!("space"), 60))].into();

        let message = finding(&servers).unwrap().message;

        let expected = "The store is short of space, so writes in hot are refused. The namespace hot holds 1 MiB, and has just rewritten 100 MiB:";
        assert!(message.starts_with(expected), "{message}");
    }

    #[test]
    fn without_a_shortage_the_largest_is_known_and_no_finding() {
        let servers = [("m1".into(), server(Value::Null, 2))].into();

        assert_eq!((finding(&servers), largest(&servers)[0].name.as_str()), (None, "quiet"));
    }
}
