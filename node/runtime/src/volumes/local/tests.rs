use std::{fs, path::PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use parking_lot::Mutex;
use serde_json::{Value, from_value, json};
use tempfile::TempDir;
use xebec_api::typed::{
    csi::LOCAL_DRIVER,
    local_volume::{Directory, FINALIZER},
};
use xebec_node_core::eviction::{Policy, Signal, Threshold};

use super::*;
use crate::{
    fake_api::FakeApi,
    volumes::records::{Kind, Record},
};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

fn volume(name: &str, phase: &str, record: Option<Directory>) -> Value {
    let annotations = record.map(|record| json!({Directory::ANNOTATION: record.as_str()}));
    let metadata = json!({"name": name, "resourceVersion": "7", "annotations": annotations, "finalizers": [FINALIZER]});
    let csi = json!({"driver": LOCAL_DRIVER, "volumeHandle": name, "volumeAttributes": {"node": "n"}});
    let spec = json!({"csi": csi, "claimRef": {"uid": "claim"}, "persistentVolumeReclaimPolicy": "Delete"});
    json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})
}

fn unused(name: &str) -> Value {
    volume(name, "Bound", None)
}

fn used(name: &str) -> Value {
    volume(name, "Bound", Some(Directory::Created))
}

fn released(name: &str) -> Value {
    volume(name, "Released", Some(Directory::Created))
}

/// The node `n`, with an API server that applies no write.
struct TestNode {
    data: TempDir,
    api: Arc<Mutex<FakeApi>>,
    local: LocalVolumes,
}

impl TestNode {
    fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let (api, client) = FakeApi::start();
        let records = Arc::new(Records::open(data.path().join("mounts.json")).unwrap());
        let local = LocalVolumes::open(data.path(), "n", client, records, WEEK).unwrap();
        Self { data, api, local }
    }

    /// Replaces all volumes in the API.
    fn store(&self, volumes: &[Value]) {
        let path =
            |volume: &Value| format!("/api/v1/persistentvolumes/{}", volume["metadata"]["name"].as_str().unwrap());
        self.api.lock().objects = volumes.iter().map(|volume| (path(volume), volume.clone())).collect();
    }

    async fn mount(&self, volume: Value) -> io::Result<PathBuf> {
        self.store(std::slice::from_ref(&volume));
        Ok(self.local.prepare(&from_value(volume).unwrap()).await?.0)
    }

    /// Returns the path of the volume's one file.
    async fn write_rows(&self, name: &str) -> PathBuf {
        let rows = self.mount(unused(name)).await.unwrap().join("rows");
        fs::write(&rows, "1").unwrap();
        self.api.lock().patches.clear();
        rows
    }

    async fn pass(&self, cached: &[Value], later: Duration) -> io::Result<()> {
        let cached: Vec<Arc<PersistentVolume>> = from_value(json!(cached)).unwrap();
        self.local.pass(Some(cached), Vec::new(), Timestamp::now() + later, None).await
    }

    async fn delete(&self, name: &str) {
        self.store(&[released(name)]);
        self.pass(&[released(name)], Duration::ZERO).await.unwrap();
        self.store(&[]);
    }

    fn aside(&self) -> Vec<String> {
        self.local.dirs.deleted().unwrap().into_iter().map(|deleted| deleted.name).collect()
    }

    #[track_caller]
    fn assert_recorded(&self, record: &str) {
        let patch = json!({"metadata": {"resourceVersion": "7", "annotations": {Directory::ANNOTATION: record}}});
        assert_eq!(self.api.lock().patches, [patch]);
    }
}

#[tokio::test]
async fn no_pod_gets_a_new_directory_before_its_volume_has_the_record() {
    let node = TestNode::start();

    node.api.lock().forbids_patches = true;
    for _ in 0..2 {
        let error = node.mount(unused("v")).await.unwrap_err().to_string();
        assert!(error.starts_with("failed to record the new directory"), "{error}");
    }

    node.api.lock().forbids_patches = false;
    node.api.lock().patches.clear();
    assert!(node.mount(unused("v")).await.unwrap().is_dir());
    node.assert_recorded("created");
}

#[tokio::test]
async fn an_api_server_that_takes_no_records_leaves_the_marker_to_guard_a_volume() {
    let node = TestNode::start();
    node.api.lock().forbids_patches = true;
    node.api.lock().forbids_lists = true;

    fs::remove_dir(node.mount(unused("v")).await.unwrap()).unwrap();

    assert!(node.mount(unused("v")).await.unwrap_err().to_string().contains("is missing; restore it"));
}

#[tokio::test]
async fn a_lost_directory_is_not_created_again() {
    let reinstalled = TestNode::start();
    reinstalled.store(&[used("v")]);

    let error = reinstalled.local.prepare(&from_value(unused("v")).unwrap()).await.unwrap_err();

    assert!(error.to_string().contains("is missing; restore it"), "{error}");
    assert!(!reinstalled.local.dirs.path("v").exists());
}

#[tokio::test]
async fn data_of_an_earlier_release_is_mounted_at_once_and_never_replaced_by_an_empty_directory() {
    let node = TestNode::start();
    fs::create_dir_all(node.data.path().join("volumes/v/rows")).unwrap();

    node.mount(unused("v")).await.unwrap();
    assert!(node.api.lock().patches.is_empty());

    node.pass(&[unused("v")], Duration::ZERO).await.unwrap();
    node.assert_recorded("created");

    node.delete("v").await;
    node.pass(&[], WEEK).await.unwrap();
    assert!(node.aside().is_empty());

    let from_an_old_backup = unused("v");
    assert!(node.mount(from_an_old_backup).await.unwrap_err().to_string().contains("is missing"));
}

#[tokio::test]
async fn a_deletion_in_a_stale_cache_spares_a_volume_that_is_bound_again() {
    let node = TestNode::start();
    let rows = node.write_rows("v").await;

    node.store(&[used("v")]);
    node.pass(&[released("v")], Duration::ZERO).await.unwrap();

    assert!(rows.exists());
    assert!(node.api.lock().patches.is_empty());
}

#[tokio::test]
async fn a_restored_volume_gets_its_data_back() {
    let node = TestNode::start();
    let rows = node.write_rows("v").await;

    node.delete("v").await;
    node.assert_recorded("deleted");
    assert!(!rows.exists());

    node.mount(used("v")).await.unwrap();
    assert!(rows.exists());

    // Also without a pod, and on the day on which a stale cache has it expired.
    node.delete("v").await;
    node.store(&[used("v")]);
    node.pass(&[], WEEK).await.unwrap();
    assert!(rows.exists());
}

#[tokio::test]
async fn a_deleted_volume_is_erased_after_its_retention_and_leaves_nothing() {
    let node = TestNode::start();
    node.write_rows("v").await;
    node.delete("v").await;

    node.pass(&[], WEEK / 2).await.unwrap();
    assert_eq!(node.aside(), ["v"]);

    node.pass(&[], WEEK).await.unwrap();
    for dir in ["volumes/.deleted", "volumes/.erasing", "created-volumes"] {
        assert_eq!(fs::read_dir(node.data.path().join(dir)).unwrap().count(), 0, "{dir}");
    }
}

#[tokio::test]
async fn a_partly_erased_volume_never_returns() {
    let node = TestNode::start();
    let rest = node.data.path().join("volumes/.erasing/1-v");
    fs::create_dir_all(rest.join("rows")).unwrap();

    node.mount(used("v")).await.unwrap_err();
    node.pass(&[used("v")], Duration::ZERO).await.unwrap();

    assert!(!rest.exists() && !node.local.dirs.path("v").exists());
}

#[tokio::test]
async fn a_failed_deletion_blocks_no_other_and_a_volume_in_use_stays() {
    let node = TestNode::start();
    let mut rows = Vec::new();
    for name in ["first", "second", "used"] {
        rows.push(node.write_rows(name).await);
    }
    let record = Record::new(node.local.dirs.path("used"), Kind::Directory, false);
    node.local.records.set("pod", "data", Some(&record)).unwrap();

    let volumes = ["first", "second", "used"].map(released);
    node.store(&volumes);
    node.api.lock().forbids_patches = true;
    let error = node.pass(&volumes, Duration::ZERO).await.unwrap_err();

    assert!(error.to_string().starts_with("volume first: "), "{error}");
    assert_eq!(node.aside(), ["first", "second"]);
    assert!(rows[2].exists());
}

#[tokio::test]
async fn a_disk_that_is_short_of_space_loses_only_volumes_that_are_still_deleted() {
    let node = TestNode::start();
    let live = node.write_rows("live").await;
    for name in ["deleted", "restored"] {
        node.write_rows(name).await;
        node.delete(name).await;
    }

    node.store(&[used("restored")]);
    let always = Policy { hard: [(Signal::NodeFsBytes, Threshold::Percent(99.9))].into(), ..Policy::default() };
    node.local.make_room(&always).await.unwrap();

    assert_eq!(node.aside(), ["restored"]);
    assert!(live.exists());
}

#[tokio::test]
async fn the_oldest_deleted_volume_goes_before_the_eviction_threshold_and_the_others_stay() {
    if !xebec_machine::skip::has_root("a tmpfs") {
        return;
    }
    let node = TestNode::start();
    let disk = node.data.path().join("volumes");
    fs::create_dir(&disk).unwrap();
    nix::mount::mount(Some("tmpfs"), &disk, Some("tmpfs"), nix::mount::MsFlags::empty(), Some("size=1000k")).unwrap();

    // 12.4% of the disk stays free.
    for (name, deleted_at) in [("newest", 100), ("oldest", 9), ("second", 10)] {
        fs::write(node.write_rows(name).await, vec![1; 292 << 10]).unwrap();
        node.local.dirs.move_aside(name, Timestamp::from_second(deleted_at).unwrap()).unwrap();
    }
    node.store(&[]);

    let policy = Policy { hard: [(Signal::NodeFsBytes, Threshold::Percent(10.0))].into(), ..Policy::default() };
    let made_room = node.local.make_room(&policy).await;
    let kept = node.aside();
    crate::volumes::mount_table::detach(&disk).unwrap();

    made_room.unwrap();
    assert_eq!(kept, ["second", "newest"]);
}
