//! What a master's own files say of the cluster's Kubernetes version.
//!
//! Until the master has first served, they name the version that its API server is to record. From then on they note the
//! cluster's version, so that a package which cannot serve it fails `xebec config check` and does not start. Release 0.3 knows no
//! versions, but it refuses a setting of the cluster that config.yaml lacks. So the note is a further entry in the copy of those.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use xebec_api::Release;
use xebec_installer_core::settings::Settings;

use super::{Machine, store_client::StoreClient};

/// The API server's key, below its `--etcd-prefix`.
pub const VERSION_KEY: &str = "clusterversion";
/// The API server's flags for a new store, and for one with a kubeadm cluster's data.
pub const INITIAL_FLAG: &str = "initial-kubernetes-version";
pub const IMPORTED_FLAG: &str = "imported-kubernetes-version";
/// Release 0.3 prints "NOTE_KEY is not set in config.yaml, but VERSION NOTE_REMEDY in the cluster".
const NOTE_KEY: &str = "the Kubernetes version";
const NOTE_REMEDY: &str = "(install a package that serves it)";

/// A flag for the first start. It is not in config.yaml, where an earlier release would reject it.
#[derive(Clone, Serialize, Deserialize)]
pub struct FirstVersion {
    /// The store that it is meant for; a restore and a join make another.
    cluster_token: String,
    flag: String,
    version: String,
}

impl Machine {
    /// Has the API server record `release` by `flag`, unless the master has served.
    pub(crate) fn set_first_version(&mut self, flag: &str, release: Release) {
        if let Some(master) = self.installation.master.as_ref().filter(|master| !master.has_data) {
            let cluster_token = master.cluster_token.clone();
            self.installation.first_version =
                Some(FirstVersion { cluster_token, flag: flag.to_owned(), version: release.to_string() });
        }
    }

    /// The API server's flag and its value, for a master that has never served.
    pub fn first_version_flag(&self) -> Option<(&str, &str)> {
        let master = self.installation.master.as_ref()?;
        let first = self.installation.first_version.as_ref()?;

        let is_due = !master.has_data && master.cluster_token == first.cluster_token;
        is_due.then_some((first.flag.as_str(), first.version.as_str()))
    }
}

/// The version in the store, unless that is [`Release::UNRECORDED`]. As text: a later binary may have written it.
pub async fn raised_version(machine: &Machine, store: &StoreClient) -> Result<Option<String>> {
    let found = store.get(&machine.registry_key(VERSION_KEY)).await?;

    let version = found.map(|found| String::from_utf8_lossy(&found.value).into_owned());
    Ok(version.filter(|version| version.as_str() != Release::UNRECORDED))
}

/// The cluster's settings as a master keeps them on its disk.
pub fn with_note(mut settings: Settings, raised_version: Option<&str>) -> Settings {
    if let Some(version) = raised_version {
        settings.0.insert(NOTE_KEY.to_owned(), format!("{version} {NOTE_REMEDY}"));
    }
    settings
}

/// The reverse of [`with_note`]. Fails if this binary cannot serve the noted version. A master that `has_served` and has no note
/// is at [`Release::UNRECORDED`].
pub fn without_note(mut settings: Settings, has_served: bool) -> Result<Settings> {
    let note = settings.0.remove(NOTE_KEY);
    let version = note.as_deref().and_then(|note| note.split(' ').next());
    if version.is_some() || has_served {
        Release::of_cluster(version).context("this package cannot serve the cluster")?;
    }
    Ok(settings)
}

/// Fails unless a joining master can serve the cluster. Release 0.3 does not name its `newest` version.
pub fn require_served(newest: Option<&str>, raised_version: Option<&str>) -> Result<()> {
    let Some(version) = raised_version else { return Ok(()) };
    let minor = |version: &str| version.strip_prefix("1.")?.parse::<u32>().ok();

    ensure!(
        newest.and_then(minor) >= minor(version),
        "the cluster is at Kubernetes {version}, which the joining machine's package does not serve; install the masters' package"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        files,
        machine::{SETTINGS_FILE, config_check::check_files},
        testing,
    };

    #[test]
    fn the_first_version_is_passed_only_to_its_own_store_and_until_that_has_served() {
        let (dir, mut machine) = testing::machine("");
        machine.set_first_version(IMPORTED_FLAG, Release::NEWEST);
        machine.save().unwrap();

        let loaded = Machine::load(dir.path()).unwrap();
        assert_eq!(loaded.first_version_flag(), Some((IMPORTED_FLAG, Release::NEWEST.to_string().as_str())));

        let mut restored = loaded.clone();
        restored.installation.master.as_mut().unwrap().cluster_token = "another".into();
        assert_eq!(restored.first_version_flag(), None);

        let mut served = loaded;
        served.installation.master.as_mut().unwrap().has_data = true;
        assert_eq!(served.first_version_flag(), None);
    }

    #[test]
    fn a_noted_version_stops_only_the_packages_that_cannot_serve_it() {
        let (dir, machine) = testing::machine("");
        let own = machine.config.settings();
        let check = |version| {
            files::write_json(&dir.path().join(SETTINGS_FILE), &with_note(own.clone(), version)).unwrap();
            check_files(dir.path(), &|_| Ok(())).map(drop)
        };

        check(None).unwrap();
        check(Some("1.37")).unwrap();
        for (version, remedy) in [("1.99", "install a later package"), ("1.34", "install the earlier package")] {
            let refusal = format!("{:#}", check(Some(version)).unwrap_err());
            assert!(
                refusal.starts_with("this package cannot serve the cluster") && refusal.contains(remedy),
                "{refusal}"
            );
        }

        // What release 0.3 makes of the file.
        assert!(own.conflict(&with_note(own.clone(), None)).is_none());
        let refusal = own.conflict(&with_note(own.clone(), Some("1.37"))).unwrap().to_string();
        assert!(refusal.starts_with("the Kubernetes version is not set in config.yaml, but 1.37"), "{refusal}");
    }

    #[test]
    fn a_master_joins_only_if_it_can_serve_the_version() {
        for (newest, raised_version, joins) in [
            (None, None, true),
            (None, Some("1.36"), false),
            (Some("1.36"), Some("1.37"), false),
            (Some("1.37"), Some("1.37"), true),
            (Some("1.100"), Some("1.37"), true),
        ] {
            assert_eq!(require_served(newest, raised_version).is_ok(), joins, "{newest:?} {raised_version:?}");
        }
    }
}
