//! Runs the pods of a manifest directory, with or without an API server.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use sha2::{Digest, Sha256};
use xebec_node_core::{pod, static_pod};

use super::{Kubelet, PodUpdate};

/// Time between two reads of the manifests.
const PERIOD: Duration = Duration::from_secs(2);
/// The size limit of a manifest (upstream's `maxConfigLength`).
const MANIFEST_BYTES_MAX: u64 = 10 << 20;

/// The manifests as last read.
#[derive(Default)]
struct Manifests {
    /// The last valid content of each file: a half-written or mistyped manifest stops no pod.
    pods: BTreeMap<PathBuf, Arc<Pod>>,
    /// The errors that have been logged.
    errors: BTreeSet<(PathBuf, String)>,
}

/// Keeps the kubelet's static pods equal to the manifests at `path`, a directory or one file, until it stops.
pub(super) async fn run(kubelet: Arc<Kubelet>, path: PathBuf) {
    let mut manifests = Manifests::default();
    loop {
        if manifests.read(&path, &kubelet.settings.node_name) {
            apply(&kubelet, manifests.pods.values().cloned().collect());
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn apply(kubelet: &Arc<Kubelet>, wanted: Vec<Arc<Pod>>) {
    let is_wanted = |pod: &Pod| wanted.iter().any(|each| pod::uid(each) == pod::uid(pod));
    let before = kubelet.static_pods.lock().replace(wanted.clone()).unwrap_or_default();

    for pod in before.into_iter().filter(|pod| !is_wanted(pod)) {
        kubelet.update(PodUpdate { pod, gone: true });
    }

    for pod in wanted {
        // A changed manifest is a new pod, which may need the old one's host ports and files.
        if kubelet.pod(pod::namespace(&pod), pod::name(&pod)).is_none() {
            kubelet.update(PodUpdate { pod, gone: false });
        }
    }
}

impl Manifests {
    /// Returns `false` if the directory cannot be listed, which says nothing about its pods.
    fn read(&mut self, path: &Path, node: &str) -> bool {
        let listed = list(path);
        let mut errors = BTreeSet::new();
        match &listed {
            Ok(files) => self.pods.retain(|file, _| files.contains(file)),
            Err(error) => errors.extend([(path.to_owned(), error.to_string())]),
        }

        for file in listed.iter().flatten() {
            let loaded = load(file, node).and_then(|pod| {
                let same_name =
                    |other: &Pod| (pod::namespace(other), pod::name(other)) == (pod::namespace(&pod), pod::name(&pod));
                match self.pods.iter().find(|(other_file, other)| *other_file != file && same_name(other)) {
                    Some((other_file, _)) => Err(format!("{} defines a pod of the same name", other_file.display())),
                    None => Ok(pod),
                }
            });
            match loaded {
                Ok(pod) => self.pods.extend([(file.clone(), Arc::new(pod))]),
                Err(error) => errors.extend([(file.clone(), error)]),
            }
        }

        // Each error is logged once, not at every scan.
        for (file, error) in errors.difference(&self.errors) {
            tracing::error!(file = %file.display(), error, "failed to read a static pod manifest");
        }
        self.errors = errors;
        listed.is_ok()
    }
}

/// The files at `path`, without hidden ones and editors' backups.
fn list(path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok([path.to_owned()].into()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let is_manifest = |entry: &&fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        !name.starts_with('.') && !name.ends_with('~') && entry.path().is_file()
    };
    Ok(entries.iter().filter(is_manifest).map(fs::DirEntry::path).collect())
}

fn load(file: &Path, node: &str) -> Result<Pod, String> {
    if fs::metadata(file).is_ok_and(|metadata| metadata.len() > MANIFEST_BYTES_MAX) {
        return Err(format!("the file is larger than {MANIFEST_BYTES_MAX} bytes"));
    }
    let bytes = fs::read(file).map_err(|error| error.to_string())?;
    let manifest = xebec_yaml::read(&bytes).map_err(|error| error.to_string())?.value;
    // Of the content, so that a new comment or file name restarts nothing.
    let hash = Sha256::digest(format!("{node}\n{manifest}"));
    let uid = data_encoding::HEXLOWER.encode(&hash[..16]);
    static_pod::from_manifest(&manifest, node, &uid)
}
