//! The settings that belong to the cluster, not to a machine's file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

/// The key of the virtual IP.
pub const VIRTUAL_IP: &str = "cluster.virtualIP";
/// A second IP family can be added or removed, but its ranges cannot be replaced.
const SECONDARY_PREFIX: &str = "cluster.secondary";

/// Ranges, domain and virtual IP, by their keys in config.yaml.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(pub BTreeMap<String, String>);

/// A key on which a file and the cluster disagree.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    key: String,
    file: Option<String>,
    cluster: Option<String>,
}

impl Settings {
    /// Compares a file's settings with the cluster's.
    pub fn differences(&self, cluster: &Self) -> Vec<Difference> {
        let keys: BTreeSet<_> = self.0.keys().chain(cluster.0.keys()).collect();
        let compare = |key: &String| Difference {
            key: key.clone(),
            file: self.0.get(key).cloned(),
            cluster: cluster.0.get(key).cloned(),
        };
        keys.into_iter().map(compare).filter(|difference| difference.file != difference.cluster).collect()
    }

    /// The first difference with which no master may run.
    pub fn conflict(&self, cluster: &Self) -> Option<Difference> {
        self.differences(cluster).into_iter().find(Difference::is_fixed)
    }

    /// Whether these settings become the cluster's: all masters must be `running` with them, and no fixed value may change.
    pub fn replace<'a>(&self, cluster: Option<&Self>, mut running: impl Iterator<Item = Option<&'a Self>>) -> bool {
        cluster.is_none_or(|cluster| cluster != self && self.conflict(cluster).is_none())
            && running.all(|other| other == Some(self))
    }
}

impl Difference {
    /// Whether existing addresses and names depend on the cluster's value.
    fn is_fixed(&self) -> bool {
        if self.key.starts_with(SECONDARY_PREFIX) {
            self.file.is_some() && self.cluster.is_some()
        } else {
            self.key != VIRTUAL_IP
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.as_deref().unwrap_or("not set");
        let cluster = self.cluster.as_deref().unwrap_or("not set");
        let rule = if self.is_fixed() {
            "it cannot change after `init`"
        } else {
            "it changes once `systemctl restart xebec-master` has given every master the new value"
        };
        write!(out, "{} is {file} in config.yaml, but {cluster} in the cluster; {rule}", self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(key: &str, value: &str) -> Settings {
        Settings([(key.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn a_range_never_changes() {
        for key in ["cluster.serviceCIDR", "cluster.secondaryPodCIDR"] {
            let file = one(key, "b");
            let text = file.conflict(&one(key, "a")).unwrap().to_string();
            assert_eq!(text, format!("{key} is b in config.yaml, but a in the cluster; it cannot change after `init`"));
            assert!(!file.replace(Some(&one(key, "a")), [Some(&file)].into_iter()));
        }
    }

    #[test]
    fn a_virtual_ip_or_a_second_family_is_taken_once_all_masters_have_it() {
        let old = Settings::default();
        for new in [one(VIRTUAL_IP, "a"), one("cluster.secondaryPodCIDR", "a")] {
            assert!(!new.replace(Some(&old), [Some(&new), Some(&old)].into_iter()));
            assert!(!new.replace(None, [Some(&new), None].into_iter()));
            assert!(new.replace(Some(&old), [Some(&new), Some(&new)].into_iter()));
        }
    }
}
