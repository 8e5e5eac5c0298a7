//! The cluster's effective features, which the API server publishes and every component follows (ADR 186).
//!
//! A gate is on, off, or unknown: a stock API server, and one of Xebec 0.4, publish nothing. So a caller asks for the state that it
//! needs proof of. What grants or destroys needs [`FeatureGates::is_on`], and what only restricts ends at [`FeatureGates::is_off`].

mod flags;
mod watch;

use std::collections::BTreeMap;

use serde::Deserialize;

pub use self::{
    flags::{FeatureFlags, GateList, parse_emulated_version, parse_min_compatibility_version},
    watch::FeatureWatch,
};
use crate::failure;

/// The path of the document.
pub const PATH: &str = "/xebec.io/v1/features";

/// What an API server publishes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Published {
    /// The Kubernetes version that it serves, such as `1.37`.
    pub version: String,
    /// A gate is left out if it has no state of its own, or if the server does not know it.
    pub gates: BTreeMap<String, bool>,
}

/// Reads the document; `None` if the API server does not publish it to this client.
///
/// # Errors
/// The request has failed, and says nothing about the features.
pub async fn read(client: &kube::Client) -> kube::Result<Option<Published>> {
    let request = http::Request::get(PATH).body(Vec::new()).map_err(kube::Error::HttpError)?;
    match client.request_text(request).await {
        // A proxy may respond to an unknown path with a page of its own.
        Ok(body) => Ok(serde_json::from_str(&body).ok()),
        Err(error) if failure::is_forbidden(&error) || failure::is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The gates whose state one component knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates {
    gates: BTreeMap<String, bool>,
    /// `Y` of the published version `1.Y`.
    minor: Option<u32>,
}

impl FeatureGates {
    /// A component's own `NAME=false` always holds, and its `NAME=true` only where the API server says nothing.
    pub fn new(published: Option<&Published>, flags: &FeatureFlags) -> Self {
        let mut gates = published.map(|published| published.gates.clone()).unwrap_or_default();
        for (name, is_on) in GateList::last_values(&flags.feature_gates) {
            *gates.entry(name.to_owned()).or_insert(true) &= is_on;
        }

        let minor = published.and_then(|published| published.version.strip_prefix("1.")?.parse().ok());
        Self { gates, minor }
    }

    /// Whether the cluster is known to be at Kubernetes `1.minor` or later, for a rule that changes without a gate.
    pub fn is_at_least(&self, minor: u32) -> bool {
        self.minor.is_some_and(|published| published >= minor)
    }

    /// `None` if it is unknown.
    pub fn state(&self, gate: &str) -> Option<bool> {
        self.gates.get(gate).copied()
    }

    /// Whether the gate is known to be on.
    pub fn is_on(&self, gate: &str) -> bool {
        self.state(gate) == Some(true)
    }

    /// Whether the gate is known to be off.
    pub fn is_off(&self, gate: &str) -> bool {
        self.state(gate) == Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_counts_only_if_it_is_published() {
        for (version, expected) in [(None, false), (Some("1.36"), false), (Some("1.37"), true), (Some("1.40"), true)] {
            let published = version.map(|version| Published { version: version.into(), gates: BTreeMap::new() });
            let gates = FeatureGates::new(published.as_ref(), &FeatureFlags::default());
            assert_eq!(gates.is_at_least(37), expected, "{version:?}");
        }
    }

    #[test]
    fn a_flag_turns_a_gate_off_but_never_on_against_the_api_server() {
        const GATE: &str = "DRADeviceTaints";

        for (published, flag, expected) in [
            (None, "", None),
            (None, "DRADeviceTaints=true", Some(true)),
            (None, "DRADeviceTaints=false", Some(false)),
            (Some(true), "", Some(true)),
            (Some(true), "kube:DRADeviceTaints=0", Some(false)),
            (Some(true), "DRADeviceTaints=false,DRADeviceTaints=True", Some(true)),
            (Some(false), "DRADeviceTaints=true", Some(false)),
        ] {
            let published =
                published.map(|is_on| Published { version: "1.37".into(), gates: [(GATE.into(), is_on)].into() });
            let flags = FeatureFlags { feature_gates: vec![GateList::parse(flag).unwrap()], ..FeatureFlags::default() };
            assert_eq!(FeatureGates::new(published.as_ref(), &flags).state(GATE), expected, "{published:?} {flag}");
        }
    }
}
