//! Copies of the files that the old flags name. `kubeadm reset` may delete the originals, and a pod may know them by other paths.

use std::{
    collections::BTreeSet,
    fs::File,
    io::Read as _,
    path::{Component, Path, PathBuf},
};

use anyhow::Result;
use serde_json::Value;
use xebec_installer_core::{args, kubeadm::StaticPod};

use super::{InputError, source::Source};
use crate::{
    files,
    machine::{
        Machine,
        named_files::{FILE_BYTES_MAX, FILES_MAX},
    },
};

impl Machine {
    pub(crate) fn kubeadm_dir(&self) -> PathBuf {
        self.dir.join("kubeadm")
    }
}

/// Copies the files of one entry, and those that they name, to the machine. Returns the entry that names the copies.
pub fn copy(source: &Source, pod: &StaticPod, arg: &str, machine: &Machine) -> Result<String> {
    let root = machine.kubeadm_dir().join(pod.component.name());
    let named = args::files(arg);
    let mut pending = named.clone();
    let mut copied = BTreeSet::new();

    while let Some(path) = pending.pop() {
        let copy = below(&root, &path);
        if !copied.insert(copy.clone()) {
            continue;
        }
        let mut content = read(source.locate(pod, &path))?;
        if copied.len() > FILES_MAX || content.len() as u64 > FILE_BYTES_MAX {
            return Err(InputError::TooLarge(path).into());
        }

        // Certificates and token lists are not YAML, and name nothing.
        let mut document = xebec_yaml::read(&content).unwrap_or_default().value;
        let further = args::files_in_document(&document, path.parent().unwrap_or(&path));
        if !further.is_empty() {
            redirect(&mut document, &further, &root);
            content = serde_json::to_vec_pretty(&document)?;
            pending.extend(further);
        }

        files::create_dir(copy.parent().unwrap_or(&root), 0o700)?;
        files::write(&copy, content)?;
    }

    Ok(match args::split(arg) {
        (flag @ "audit-log-path", path) => format!("{flag}={}", pod.host_path(path.as_ref()).display()),
        _ if named.is_empty() => arg.to_owned(),
        (flag, value) => {
            let redirected = |part: &str| {
                if part.starts_with('/') { below(&root, part.as_ref()).display().to_string() } else { part.to_owned() }
            };
            format!("{flag}={}", value.split_inclusive([',', ':']).map(redirected).collect::<String>())
        }
    })
}

fn read(path: PathBuf) -> Result<Vec<u8>, InputError> {
    let mut content = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content));
    read.map(|_| content).map_err(|source| InputError::Read { path, source })
}

/// `path` with `root` in place of `/`, so that relative names go on working.
fn below(root: &Path, path: &Path) -> PathBuf {
    let mut rest = PathBuf::new();
    for part in path.components() {
        if let Component::Normal(name) = part {
            rest.push(name);
        } else if part == Component::ParentDir {
            rest.pop();
        }
    }
    root.join(rest)
}

fn redirect(document: &mut Value, paths: &[PathBuf], root: &Path) {
    let mut pending = vec![document];
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values_mut()),
            Value::String(text) if paths.iter().any(|path| path == Path::new(text)) => {
                *text = below(root, Path::new(text)).display().to_string();
            }
            _ => {}
        }
    }
}
