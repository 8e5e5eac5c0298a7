//! The parts of config.yaml that must be the same on all masters, since a client may reach any of them.
//!
//! This guards a cluster that has no [revision](super::config_revisions) in its store yet, as during an upgrade.
//! Each master publishes digests of them. A change that only some masters have fails the configuration check, so it is neither
//! reloaded nor restarted into. A difference that the masters already run with is only reported: refusing it would also stop the
//! restarts that renew certificates.

use std::collections::{BTreeMap, BTreeSet};

/// The beginnings of the API server's flags that decide who may do what, and how objects are stored.
const SHARED_FLAGS: [&str; 13] = [
    "admission-control-config-file",
    "anonymous-auth",
    "api-audiences",
    "audit-policy-file",
    "authentication-config",
    "authorization-",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "encryption-provider-config",
    "oidc-",
    "service-account-issuer",
    "service-node-port-range",
    "token-auth-file",
];

/// By the setting's name. A flag that names a file has the digest of its content.
pub type Digests = BTreeMap<String, String>;

pub fn is_shared_flag(flag: &str) -> bool {
    SHARED_FLAGS.iter().any(|shared| flag.starts_with(shared))
}

/// A setting that other masters' files have otherwise.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    pub setting: &'a str,
    pub masters: Vec<&'a str>,
}

pub fn differences<'a>(own: &'a Digests, others: &'a BTreeMap<String, Digests>) -> Vec<Difference<'a>> {
    let settings: BTreeSet<_> = others.values().chain([own]).flat_map(Digests::keys).collect();
    let compare = |setting: &'a String| {
        let differing = others.iter().filter(|(_, other)| other.get(setting) != own.get(setting));
        Difference { setting, masters: differing.map(|(master, _)| master.as_str()).collect() }
    };
    settings.into_iter().map(compare).filter(|difference| !difference.masters.is_empty()).collect()
}

impl Difference<'_> {
    /// Whether this master's files have changed the setting since it started.
    pub fn is_new(&self, own: &Digests, running: &Digests) -> bool {
        own.get(self.setting) != running.get(self.setting)
    }
}

impl std::fmt::Display for Difference<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} differs on {}; make it the same on every master", self.setting, self.masters.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digests(entries: &[(&str, &str)]) -> Digests {
        entries.iter().map(|(setting, digest)| ((*setting).to_owned(), (*digest).to_owned())).collect()
    }

    #[test]
    fn a_setting_differs_if_it_is_other_or_missing_on_either_side() {
        let own = digests(&[("a", "1"), ("b", "1")]);
        let others = [("m2".to_owned(), digests(&[("a", "2"), ("c", "1")])), ("m3".to_owned(), own.clone())].into();

        let found = differences(&own, &others);

        assert_eq!(Vec::from_iter(found.iter().map(|each| each.setting)), ["a", "b", "c"]);
        assert_eq!(found[0].to_string(), "a differs on m2; make it the same on every master");
        let running = digests(&[("a", "1")]);
        assert_eq!(Vec::from_iter(found.iter().map(|each| each.is_new(&own, &running))), [false, true, false]);
    }
}
