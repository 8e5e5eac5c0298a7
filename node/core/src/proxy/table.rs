//! The content of the proxy's table, and the transactions that change it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::Family;

/// The table's name in each family; it is ours alone.
const TABLE: &str = "xebec-proxy";

/// The maps every version of the table has, and whether their keys begin with an address.
const MAPS: [(&str, bool); 4] =
    [("service-ips", true), ("node-ports", false), ("refused-ips", true), ("refused-node-ports", false)];

/// The set that has each endpoint's address as both source and destination.
pub(super) const HAIRPINS: &str = "hairpins";

/// The chains every version of the table has, with their hooks.
///
/// A Service without endpoints is rejected before DNAT, in prerouting and in output, so that the client gets an error at once
/// even without a route to the Service range.
const BASE_CHAINS: [(&str, &str); 5] = [
    ("nat-prerouting", "type nat hook prerouting priority dstnat; policy accept;"),
    ("nat-output", "type nat hook output priority -100; policy accept;"),
    ("nat-postrouting", "type nat hook postrouting priority srcnat; policy accept;"),
    ("filter-prerouting", "type filter hook prerouting priority dstnat - 10; policy accept;"),
    ("filter-output", "type filter hook output priority -110; policy accept;"),
];

/// One version of the table: compare it to know whether anything changed, apply it with [`Ruleset::transaction`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ruleset {
    family: &'static str,
    address_type: &'static str,
    /// Verdicts by map and key.
    elements: BTreeMap<(&'static str, String), String>,
    /// Rules per chain.
    pub(super) chains: BTreeMap<String, Vec<String>>,
    /// Affinity sets with their timeouts in seconds; the timeout is part of the name.
    pub(super) sets: BTreeMap<String, u32>,
    /// The elements of [`HAIRPINS`].
    pub(super) hairpins: BTreeSet<String>,
}

impl Default for Ruleset {
    fn default() -> Self {
        Self::new::<Ipv4Addr>()
    }
}

impl Ruleset {
    pub(super) fn new<A: Family>() -> Self {
        let (elements, chains, sets, hairpins) = Default::default();
        Self { family: A::NFT, address_type: A::NFT_ADDRESS, elements, chains, sets, hairpins }
    }

    /// The table and a chain of it that always has rules.
    pub fn probe(&self) -> [&'static str; 3] {
        [self.family, TABLE, "services"]
    }

    /// The input of one `nft -f -` that turns `previous` into this one atomically, and touches only what differs. Without a
    /// previous version, whatever is there is replaced.
    pub fn transaction(&self, previous: Option<&Self>) -> String {
        match previous {
            Some(previous) => self.changes(previous),
            None => self.reset("delete table") + &self.changes(&Self::default()),
        }
    }

    /// As [`Self::transaction`], from a table that `nft --terse list table` printed as `listing`. The affinity sets that
    /// are still needed keep their clients.
    pub fn takeover(&self, listing: &str) -> String {
        let mut text = self.reset("flush table");
        for (name, _) in MAPS {
            text += &self.command("flush map", name);
        }
        text += &self.command("flush set", HAIRPINS);

        for line in listing.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["chain", name, "{"] if !self.chains.contains_key(name) => text += &self.command("delete chain", name),
                ["set", name, "{"] if name != HAIRPINS && !self.sets.contains_key(name) => {
                    text += &self.command("delete set", name)
                }
                _ => {}
            }
        }
        text + &self.changes(&Self::default())
    }

    fn command(&self, verb: &str, rest: &str) -> String {
        format!("{verb} {} {TABLE} {rest}", self.family).trim_end().to_owned() + "\n"
    }

    /// Clears the table with `verb`, and adds what every version of it has.
    fn reset(&self, verb: &str) -> String {
        let mut text = ["add table", verb, "add table"].map(|verb| self.command(verb, "")).concat();
        for (name, has_address) in MAPS {
            let address = if has_address { format!("{} . ", self.address_type) } else { String::new() };
            text +=
                &self.command("add map", &format!("{name} {{ type {address}inet_proto . inet_service : verdict; }}"));
        }
        text += &self.command("add set", &format!("{HAIRPINS} {{ type {0} . {0}; }}", self.address_type));
        for (name, hook) in BASE_CHAINS {
            text += &self.command("add chain", &format!("{name} {{ {hook} }}"));
        }
        text
    }

    fn changes(&self, previous: &Self) -> String {
        let mut text = String::new();
        let mut line = |verb: &str, rest: &str| text += &self.command(verb, rest);

        for (name, seconds) in differing(&self.sets, &previous.sets) {
            line(
                "add set",
                &format!("{name} {{ type {}; flags dynamic,timeout; timeout {seconds}s; }}", self.address_type),
            );
        }

        // In this order, because nothing may refer to a chain or set that does not exist yet, or is deleted.
        for (name, _) in differing(&previous.chains, &self.chains) {
            line("flush chain", name);
        }
        let is_new = |name: &&String| !previous.chains.contains_key(*name) && !has_hook(name);
        for name in self.chains.keys().filter(is_new) {
            line("add chain", name);
        }
        for (name, rules) in differing(&self.chains, &previous.chains) {
            for rule in rules {
                line("add rule", &format!("{name} {rule}"));
            }
        }

        for ((map, key), _) in differing(&previous.elements, &self.elements) {
            line("delete element", &format!("{map} {{ {key} }}"));
        }
        for ((map, key), verdict) in differing(&self.elements, &previous.elements) {
            line("add element", &format!("{map} {{ {key} : {verdict} }}"));
        }
        for pair in previous.hairpins.difference(&self.hairpins) {
            line("delete element", &format!("{HAIRPINS} {{ {pair} }}"));
        }
        for pair in self.hairpins.difference(&previous.hairpins) {
            line("add element", &format!("{HAIRPINS} {{ {pair} }}"));
        }

        for name in previous.chains.keys().filter(|name| !self.chains.contains_key(*name)) {
            line("delete chain", name);
        }
        for (name, _) in differing(&previous.sets, &self.sets) {
            line("delete set", name);
        }
        text
    }

    /// The input of one `nft -f -` that removes the tables of both families, whatever is in them.
    pub fn removal() -> String {
        ["ip", "ip6"].map(|family| format!("add table {family} {TABLE}\ndelete table {family} {TABLE}\n")).concat()
    }

    pub(super) fn rule(&mut self, chain: &str, rule: impl Into<String>) {
        self.chains.entry(chain.to_owned()).or_default().push(rule.into());
    }

    pub(super) fn element(&mut self, map: &'static str, key: String, verdict: String) {
        // A key given twice would fail the whole transaction.
        self.elements.entry((map, key)).or_insert(verdict);
    }
}

/// The entries of `these` that `those` lack, or have with another value.
fn differing<'a, K: Ord, V: PartialEq>(
    these: &'a BTreeMap<K, V>,
    those: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    these.iter().filter(|(key, value)| those.get(key) != Some(value))
}

fn has_hook(name: &str) -> bool {
    BASE_CHAINS.iter().any(|(base, _)| *base == name)
}
