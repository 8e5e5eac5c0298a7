//! Which cluster a machine belongs to (ADR 180).

use std::path::Path;

use anyhow::Result;
use xebec_node_core::cluster_id::{self, ClusterId};

use super::{
    Machine,
    keys::{KEYS_FILE, Keys},
};
use crate::files;

impl Machine {
    /// A master's follows from its keys, and a node's from its join. `None` on a node that release 0.2 has joined.
    pub(crate) fn cluster_id(&self) -> Result<Option<ClusterId>> {
        // A node may have keys from an attempt to join as a master.
        if self.installation.master.is_none()
            && let Some(fingerprint) = &self.installation.cluster_fingerprint
        {
            return Ok(ClusterId::parse(fingerprint));
        }

        let keys: Option<Keys> = files::read_json(&self.cert_dir().join(KEYS_FILE))?;
        Ok(keys.and_then(|keys| ClusterId::parse(&keys.fingerprint())))
    }

    /// The cluster whose pods the node runs, if the installation or the agent has recorded it.
    pub(crate) fn node_cluster_id(&self) -> Result<Option<ClusterId>> {
        let learned = files::read_optional(&self.node_dir().join(cluster_id::FILE))?;
        Ok(self.cluster_id()?.or_else(|| ClusterId::parse(&learned?)))
    }

    /// Gives the agent with this data directory the ID of the cluster that the machine has joined. Without it, the agent takes
    /// that of the first master that answers.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn record_cluster_id(&self, node_dir: &Path) -> Result<()> {
        let Some(id) = self.cluster_id()? else { return Ok(()) };
        let path = node_dir.join(cluster_id::FILE);

        files::create_dir(path.parent().unwrap_or(node_dir), 0o755)?;
        files::write(&path, format!("{id}\n"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use xebec_pki::{CertificateSummary, KeyKind, Phase};

    use super::*;
    use crate::testing;

    fn served_id(machine: &Machine) -> ClusterId {
        let pem = fs::read_to_string(machine.cert_dir().join("apiserver.crt")).unwrap();
        ClusterId::in_names(&CertificateSummary::from_pem(&pem).unwrap().alternative_names).unwrap()
    }

    #[test]
    fn a_clusters_id_survives_a_rotation_and_a_restore_and_no_new_cluster_has_it() {
        let (_dir, first) = testing::machine("");
        let mut keys = Keys::load_or_create(&first).unwrap();
        keys.write_files(&first).unwrap();
        let id = served_id(&first);

        for phase in [Phase::Trust, Phase::Switch, Phase::Retire] {
            keys.shared.keyring.advance(KeyKind::Ca, phase, 2).unwrap();
        }
        let (_restored_dir, restored) = testing::machine("");
        keys.install(&restored).unwrap();
        assert_eq!(served_id(&restored), id);

        // As `init` does on a machine that has kept all keys of the cluster, but no store.
        Keys::create_for_new_cluster(&first).unwrap().write_files(&first).unwrap();
        assert_ne!(served_id(&first), id);
    }

    #[test]
    fn a_node_of_the_last_release_gets_the_id_of_the_cluster_that_it_joined() {
        let (_dir, mut node) = testing::machine("");
        node.installation.master = None;
        let file = node.node_dir().join(cluster_id::FILE);
        node.record_cluster_id(&node.node_dir()).unwrap();
        assert!(!file.exists());

        for digit in ["a", "b"] {
            node.installation.cluster_fingerprint = Some(digit.repeat(64));
            node.record_cluster_id(&node.node_dir()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap().trim(), digit.repeat(32));
        }
    }
}
