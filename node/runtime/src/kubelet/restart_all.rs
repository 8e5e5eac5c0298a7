//! Begins the restarts of all containers of a pod, and keeps the superseded containers on disk: an agent that forgot them in the
//! middle of a restart would skip the init containers, or kill the new containers.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use k8s_openapi::api::core::v1::Pod;
use xebec_machine::files::write_atomically;
use xebec_node_core::{actual::Actual, restart_all};

use super::worker::Worker;

/// The file in the pod's own part of the data directory.
const CHECKPOINT: &str = "superseded-containers.json";

impl Worker {
    /// Without the file, the pod's containers restart once more at worst.
    pub(super) fn load_superseded(&self, pod: &Pod) {
        let Some(path) = self.superseded_file(pod) else { return };
        match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice::<BTreeSet<String>>(&bytes)?)) {
            Ok(ids) => self.state.lock().superseded = ids,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "failed to load a pod's superseded containers"),
        }
    }

    /// Supersedes the pod's containers if the exit of one asks for that. A full disk does not hold up the restart.
    pub(super) fn begin_restart_all(&self, pod: &Pod, actual: &Actual) {
        let Some(container) = restart_all::begin(pod, actual, &mut self.state.lock()) else { return };
        tracing::info!(container, "restarting all containers of a pod");

        if let Err(error) = self.save_superseded(pod) {
            tracing::warn!(%error, "failed to save a pod's superseded containers");
        }
    }

    fn save_superseded(&self, pod: &Pod) -> io::Result<()> {
        let Some(path) = self.superseded_file(pod) else { return Ok(()) };
        let ids = serde_json::to_vec(&self.state.lock().superseded)?;
        write_atomically(&path, ids, 0o644)
    }

    fn superseded_file(&self, pod: &Pod) -> Option<PathBuf> {
        let dir = self.kubelet.host.checkpoint_dir(&self.kubelet, &self.uid)?;
        restart_all::is_possible(pod).then(|| dir.join(CHECKPOINT))
    }
}
