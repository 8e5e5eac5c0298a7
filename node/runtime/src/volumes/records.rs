//! What the node has mounted outside its own directories. A record is written before its mount and removed after its
//! unmount, so that a restarted agent can clean up after a pod that no longer exists.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use xebec_api::typed::csi;
use xebec_machine::files::write_atomically;

/// One volume of one pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    /// Where the pod's containers find it.
    pub(super) target: PathBuf,
    pub(super) read_only: bool,
    pub(super) kind: Kind,
    /// Whether its set-up has been completed once, with the change of its group.
    pub(super) is_complete: bool,
    /// The directory that is bind-mounted at the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) source: Option<PathBuf>,
}

impl Record {
    pub(super) fn new(target: PathBuf, kind: Kind, read_only: bool) -> Self {
        Self { target, read_only, kind, is_complete: false, source: None }
    }

    /// Whether its pod uses this directory of the host.
    pub(super) fn uses(&self, dir: &Path) -> bool {
        self.source.as_ref().unwrap_or(&self.target) == dir
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Kind {
    /// A directory that stays.
    Directory,
    /// Mounted by `mount`.
    Mount,
    Csi(CsiVolume),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CsiVolume {
    pub(super) driver: String,
    pub(super) handle: String,
    /// Absent if the driver does not stage.
    pub(super) staging: Option<PathBuf>,
    pub(super) is_attachable: bool,
    #[serde(default)]
    pub(super) progress: Progress,
}

/// The last call to the driver that may have taken effect, and so must be undone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Progress {
    None,
    Staged,
    #[default]
    Published,
}

impl CsiVolume {
    pub(super) fn unique_name(&self) -> String {
        csi::unique_name(&self.driver, &self.handle)
    }
}

/// By the pod's UID and the volume's name; one file.
pub(super) struct Records {
    path: PathBuf,
    all: Mutex<BTreeMap<String, BTreeMap<String, Record>>>,
}

impl Records {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let all = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            read => serde_json::from_slice(&read?)
                .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?,
        };
        Ok(Self { path, all: Mutex::new(all) })
    }

    pub(super) fn of(&self, uid: &str) -> BTreeMap<String, Record> {
        self.all.lock().get(uid).cloned().unwrap_or_default()
    }

    pub(super) fn pods(&self) -> Vec<String> {
        self.all.lock().keys().cloned().collect()
    }

    pub(super) fn list(&self) -> Vec<Record> {
        self.all.lock().values().flat_map(BTreeMap::values).cloned().collect()
    }

    /// One for each pod that uses it.
    pub(super) fn csi_volumes(&self) -> Vec<CsiVolume> {
        self.list()
            .into_iter()
            .filter_map(|record| if let Kind::Csi(volume) = record.kind { Some(volume) } else { None })
            .collect()
    }

    pub(super) fn set(&self, uid: &str, name: &str, record: Option<&Record>) -> io::Result<()> {
        let mut all = self.all.lock();
        let mut new = all.clone();
        let own = new.entry(uid.to_owned()).or_default();
        own.remove(name);
        own.extend(record.map(|record| (name.to_owned(), record.clone())));
        new.retain(|_, own| !own.is_empty());

        if new != *all {
            write_atomically(&self.path, serde_json::to_vec(&new)?, 0o644)?;
            *all = new;
        }
        Ok(())
    }
}
