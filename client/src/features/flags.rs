//! The flags with which upstream's components choose their version and features.

use std::collections::BTreeMap;

use xebec_api::{GateSettings, Release, UnknownRelease, feature_gates};

/// `--feature-gates`, `--emulated-version` and `--min-compatibility-version` of a client of the API server.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct FeatureFlags {
    /// Kubernetes feature gates, as Name=true,Other=false. False turns a feature off in this component. True counts only if the API server publishes no features
    #[arg(long, value_name = "NAME=BOOL", value_parser = GateList::parse)]
    pub feature_gates: Vec<GateList>,
    /// Has no effect: this component follows the API server. From 1.35 to 1.37
    #[arg(long, value_name = "VERSION", value_parser = parse_emulated_version)]
    pub emulated_version: Option<Release>,
    /// Has no effect: this component follows the API server. From 1.34 to 1.37
    #[arg(long, value_name = "VERSION", value_parser = parse_min_compatibility_version)]
    pub min_compatibility_version: Option<u32>,
}

impl FeatureFlags {
    /// Logs a warning for each setting that switches nothing in a component which follows these gates.
    pub fn warn_of_ineffective(&self, component: &str, followed: &[&str]) {
        for flag in self.ineffective(followed) {
            tracing::warn!(component, flag, "a flag switches nothing in this component");
        }
    }

    fn ineffective(&self, followed: &[&str]) -> Vec<String> {
        let gates = GateList::last_values(&self.feature_gates).into_iter().filter(|(gate, _)| !followed.contains(gate));
        let mut flags: Vec<_> = gates.map(|(gate, is_on)| format!("--feature-gates={gate}={is_on}")).collect();

        flags.extend(self.emulated_version.map(|release| format!("--emulated-version={release}")));
        flags.extend(self.min_compatibility_version.map(|minor| format!("--min-compatibility-version=1.{minor}")));
        flags
    }
}

/// One value of `--feature-gates`.
#[derive(Clone, Debug)]
pub struct GateList {
    settings: GateSettings,
    /// Also those of the gates that cannot be switched, which `settings` forgets.
    values: Vec<(String, bool)>,
}

impl GateList {
    /// Reads `Name=true,kube:Other=false`.
    ///
    /// # Errors
    /// A setting is malformed, or describes Xebec in no release.
    pub fn parse(text: &str) -> Result<Self, feature_gates::Error> {
        let settings = GateSettings::parse(text)?;

        let value = |(name, value): (&str, &str)| {
            let name = name.strip_prefix("kube:").unwrap_or(name).trim();
            (name.to_owned(), value.trim().starts_with(['t', 'T', '1']))
        };
        let values = text.split(',').filter_map(|setting| setting.trim().split_once('=')).map(value).collect();
        Ok(Self { settings, values })
    }

    /// What it switches in an API server.
    pub fn settings(&self) -> GateSettings {
        self.settings
    }

    /// The last value of each gate that the lists name.
    pub fn last_values(lists: &[Self]) -> BTreeMap<&str, bool> {
        let mut last = BTreeMap::new();
        for (name, is_on) in lists.iter().flat_map(|list| &list.values) {
            last.insert(name.as_str(), *is_on);
        }
        last
    }
}

/// Upstream's flags take a version for each of a program's components, of which there is one.
fn without_component(text: &str) -> &str {
    text.strip_prefix("kube=").unwrap_or(text)
}

/// Reads the value of `--emulated-version`.
///
/// # Errors
/// It names no release that can be served.
pub fn parse_emulated_version(text: &str) -> Result<Release, UnknownRelease> {
    without_component(text).parse()
}

/// Reads `Y` of the `1.Y` in `--min-compatibility-version`.
///
/// # Errors
/// It is neither a release that can be served, nor the one before those.
pub fn parse_min_compatibility_version(text: &str) -> Result<u32, String> {
    let minors = Release::OLDEST.minor() - 1..=Release::NEWEST.minor();
    let minor = without_component(text).strip_prefix("1.").and_then(|minor| minor.parse().ok());
    minor.filter(|minor| minors.contains(minor)).ok_or(format!("expected 1.{} to 1.{}", minors.start(), minors.end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_followed_or_named() {
        let flags = FeatureFlags {
            feature_gates: vec![GateList::parse("DRADeviceTaints=false,HPAGeneration=false,MemoryQoS=1").unwrap()],
            emulated_version: Some(Release::OLDEST),
            min_compatibility_version: None,
        };

        assert_eq!(
            flags.ineffective(&["DRADeviceTaints"]),
            ["--feature-gates=HPAGeneration=false", "--feature-gates=MemoryQoS=true", "--emulated-version=1.35"]
        );
    }
}
