//! The flags that choose the API server's Kubernetes version and features.

use xebec_api::{Features, GateSettings, Release};
use xebec_client::features::{FeatureFlags, GateList, parse_emulated_version, parse_min_compatibility_version};

use crate::Error;

/// `--feature-gates`, `--emulated-version` and `--min-compatibility-version`, and the version of a new store.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct VersionFlags {
    /// Kubernetes feature gates, as Name=true,Other=false. Each is accepted only with a value that describes Xebec in one of its Kubernetes versions
    #[arg(long, value_name = "NAME=BOOL", value_parser = GateList::parse)]
    feature_gates: Vec<GateList>,
    /// Kubernetes version that the API server serves in place of the cluster's, from 1.35 to 1.37. The other components follow it
    #[arg(long, value_name = "VERSION", value_parser = parse_emulated_version)]
    pub(crate) emulated_version: Option<Release>,
    /// Oldest Kubernetes version that must be able to read what is stored. Every value from 1.34 on holds
    #[arg(long, value_name = "VERSION", value_parser = parse_min_compatibility_version)]
    min_compatibility_version: Option<u32>,
    #[command(flatten)]
    first: FirstVersionFlags,
}

/// What is recorded in a store that has no version.
#[derive(Clone, Debug, Default, clap::Args)]
struct FirstVersionFlags {
    /// Kubernetes version of a new cluster, from 1.35 to 1.37. An existing cluster keeps its own [default: the emulated version, or the newest]
    #[arg(long, value_name = "VERSION", env = "XEBEC_INITIAL_KUBERNETES_VERSION")]
    initial_kubernetes_version: Option<Release>,
    /// Kubernetes version of the kube-apiserver whose data the store has. It becomes the cluster's, unless the store has one [default: 1.35]
    #[arg(long, value_name = "VERSION")]
    imported_kubernetes_version: Option<Release>,
}

impl VersionFlags {
    pub(crate) fn gates(&self) -> GateSettings {
        let compatibility = GateSettings::compatible_with(self.min_compatibility_version);
        self.feature_gates.iter().map(GateList::settings).fold(compatibility, GateSettings::then)
    }

    /// Logs a warning for each gate that is set and cannot be switched: only those that a later release turns on can.
    pub(crate) fn warn_of_ineffective(&self) {
        let is_switchable =
            |gate: &&str| Features::of(Release::NEWEST).is_on(gate) && !Features::of(Release::OLDEST).is_on(gate);
        let switchable: Vec<_> = Features::gates().filter(is_switchable).collect();

        let gates = FeatureFlags { feature_gates: self.feature_gates.clone(), ..FeatureFlags::default() };
        gates.warn_of_ineffective("apiserver", &switchable);
    }

    /// The version of a new cluster.
    pub(crate) fn initial(&self) -> Release {
        self.first.initial_kubernetes_version.or(self.emulated_version).unwrap_or(Release::NEWEST)
    }

    /// The version of data that has none recorded, if the operator knows it.
    pub(crate) fn imported(&self) -> Option<Release> {
        self.first.imported_kubernetes_version
    }

    /// `Y` of the `1.Y` that `/version` reports beside this release.
    pub(crate) fn min_compatibility_minor(&self, release: Release) -> u32 {
        self.min_compatibility_version.map_or(release.minor() - 1, |minor| minor.min(release.minor()))
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        match (self.min_compatibility_version, self.emulated_version) {
            (Some(minor), Some(emulated)) if minor > emulated.minor() => Err(Error::Flag {
                flag: "min-compatibility-version",
                reason: format!("1.{minor} is later than the emulated version {emulated}"),
            }),
            _ => Ok(()),
        }
    }
}
