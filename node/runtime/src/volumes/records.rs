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
use xebec_node_core::pod;

use super::VolumeRequest;

/// The kubelet's words.
const IN_USE: &str = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";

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
    /// The directory or the NFS export that is mounted at the target.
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

    fn is_of_same_volume(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            (Kind::Csi(own), Kind::Csi(other)) => own.unique_name() == other.unique_name(),
            _ => other.uses(self.source.as_ref().unwrap_or(&self.target)),
        }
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

/// By the pod's UID and the volume's name.
type ByPod = BTreeMap<String, BTreeMap<String, Record>>;

/// All records, in one file.
pub(super) struct Records {
    path: PathBuf,
    all: Mutex<ByPod>,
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

    /// Whether any pod uses this directory of the host.
    pub(super) fn is_in_use(&self, dir: &Path) -> bool {
        self.all.lock().values().flat_map(BTreeMap::values).any(|record| record.uses(dir))
    }

    /// One for each pod that uses it.
    pub(super) fn csi_volumes(&self) -> Vec<CsiVolume> {
        self.list()
            .into_iter()
            .filter_map(|record| if let Kind::Csi(volume) = record.kind { Some(volume) } else { None })
            .collect()
    }

    /// Records a volume that is being set up, unless it is `ReadWriteOncePod` and another pod has it. The scheduler cannot
    /// prevent that for a pod that names its node, or whose predecessor was deleted by force and still runs.
    pub(super) fn save(&self, request: &VolumeRequest, record: &Record) -> io::Result<()> {
        let uid = pod::uid(&request.pod);
        let modes = request.persistent_spec().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
        let has_volume =
            |records: &BTreeMap<String, Record>| records.values().any(|other| record.is_of_same_volume(other));

        let mut all = self.all.lock();
        // Pods that an earlier release let share the volume keep it.
        let is_new_user = !all.get(uid).is_some_and(has_volume);
        if is_new_user && modes.iter().any(|mode| mode == "ReadWriteOncePod") && all.values().any(has_volume) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, IN_USE));
        }
        self.write(&mut all, uid, &request.volume.name, Some(record))
    }

    pub(super) fn set(&self, uid: &str, name: &str, record: Option<&Record>) -> io::Result<()> {
        self.write(&mut self.all.lock(), uid, name, record)
    }

    fn write(&self, all: &mut ByPod, uid: &str, name: &str, record: Option<&Record>) -> io::Result<()> {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};

    use super::*;
    use crate::objects::VolumeObjects;

    fn request(uid: &str, mode: &str) -> VolumeRequest {
        let pod = from_value(json!({"metadata": {"uid": uid}})).unwrap();
        let volume = from_value(json!({"name": "data"})).unwrap();
        let persistent = from_value(json!({"spec": {"accessModes": [mode]}})).unwrap();
        VolumeRequest::new(
            Arc::new(pod),
            volume,
            VolumeObjects { persistent, ..Default::default() },
            Default::default(),
        )
    }

    fn local(uid: &str, handle: &str) -> Record {
        Record { source: Some(handle.into()), ..Record::new(uid.into(), Kind::Mount, false) }
    }

    fn of_driver(uid: &str, handle: &str) -> Record {
        let volume = from_value(json!({"driver": "d", "handle": handle, "isAttachable": false})).unwrap();
        Record::new(uid.into(), Kind::Csi(volume), false)
    }

    #[test]
    fn a_read_write_once_pod_volume_has_one_pod_at_a_time_also_across_restarts() {
        for record in [local, of_driver] {
            let dir = tempfile::tempdir().unwrap();
            let restarted = || Records::open(dir.path().join("mounts.json")).unwrap();
            let save = |uid, handle| restarted().save(&request(uid, "ReadWriteOncePod"), &record(uid, handle));

            save("first", "one").unwrap();
            assert_eq!(save("second", "one").unwrap_err().to_string(), IN_USE);
            save("first", "one").unwrap();
            save("third", "another").unwrap();

            restarted().set("first", "data", None).unwrap();
            save("second", "one").unwrap();
            restarted().save(&request("sharing", "ReadWriteOnce"), &record("sharing", "one")).unwrap();
        }
    }
}
