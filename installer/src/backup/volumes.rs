//! Keeps a restore from destroying the data of volumes. The backup's PersistentVolumes are changed in its snapshot, before any
//! controller or node can read them.
//!
//! - A volume that was about to be deleted may have been rescued since. It gets the policy `Retain`.
//! - A local volume of release 0.4 has no record of its directory (ADR 170). It gets one, so that no node makes an empty directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::Result;
use serde_json::Value;
use xebec_api::{
    codec,
    typed::{csi::LOCAL_DRIVER, local_volume::Directory},
};
use xebec_installer_core::restore_losses::Volumes;

use super::{doomed_claims, snapshot};
use crate::machine::Machine;

const VOLUMES: &str = "persistentvolumes/";
const CLAIMS: &str = "persistentvolumeclaims/";
const NAMESPACES: &str = "namespaces/";

/// Stored objects by `NAME` or `NAMESPACE/NAME`.
pub(super) type Stored = BTreeMap<String, Vec<u8>>;

pub fn protect_in_snapshot(machine: &Machine, path: &Path) -> Result<Volumes> {
    let prefixes = [VOLUMES, CLAIMS, NAMESPACES].map(|resource| machine.registry_key(resource));
    let [volumes, claims, namespaces] = snapshot::list(path, &prefixes)?;

    let doomed = doomed_claims::find(path, &claims, &namespaces)?;

    let mut outcome = Volumes::default();
    let mut changed = Stored::new();
    for (name, stored) in volumes {
        let Ok(mut volume) = codec::decode_any(&stored) else {
            outcome.unreadable += 1;
            continue;
        };

        let is_retained = is_about_to_be_deleted(&volume, &claims, &doomed);
        if is_retained {
            volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
            outcome.retained.push(name.clone());
        }
        if add_record(&mut volume) || is_retained {
            changed.insert(format!("{}{name}", prefixes[0]), encode_like(&stored, &volume)?);
        }
    }

    snapshot::put_all(path, changed)?;
    Ok(outcome)
}

/// A claim that cannot be decoded counts as one that stays. `doomed` are UIDs.
fn is_about_to_be_deleted(volume: &Value, claims: &Stored, doomed: &BTreeSet<String>) -> bool {
    let reference = &volume["spec"]["claimRef"];
    let text = |field: &str| reference[field].as_str().unwrap_or_default();
    if volume["spec"]["persistentVolumeReclaimPolicy"] != "Delete" || text("uid").is_empty() {
        return false;
    }

    let Some(claim) = claims.get(&format!("{}/{}", text("namespace"), text("name"))) else { return true };
    doomed.contains(text("uid")) || codec::decode_any(claim).is_ok_and(|claim| claim["metadata"]["uid"] != text("uid"))
}

/// Returns whether it was missing. A volume that no claim has had may still be new.
fn add_record(volume: &mut Value) -> bool {
    let is_missing = volume["spec"]["csi"]["driver"] == LOCAL_DRIVER
        && volume["spec"]["claimRef"]["uid"].as_str().is_some_and(|uid| !uid.is_empty())
        && volume["metadata"]["annotations"][Directory::ANNOTATION].is_null();
    if is_missing {
        volume["metadata"]["annotations"][Directory::ANNOTATION] = Directory::Created.as_str().into();
    }
    is_missing
}

fn encode_like(stored: &[u8], object: &Value) -> Result<Vec<u8>> {
    match codec::decode_envelope(stored) {
        Ok(envelope) => Ok(codec::encode_envelope(&envelope.gvk()?, object)?),
        Err(_) => Ok(serde_json::to_vec(object)?),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_api::GroupVersionKind;
    use xebec_store_snapshot::Contents;

    use super::*;
    use crate::testing;

    fn stored(kind: &str, object: &Value) -> Vec<u8> {
        codec::encode_envelope(&GroupVersionKind::from_api_version("v1", kind).unwrap(), object).unwrap()
    }

    /// Its claim is `NAMESPACE/NAME`, with its name as its UID.
    fn volume(namespace: &str, name: &str, driver: &str) -> (String, Vec<u8>) {
        let spec = json!({
            "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {"namespace": namespace, "name": name, "uid": name},
            "csi": {"driver": driver, "volumeHandle": name},
        });
        (format!("{VOLUMES}{name}"), stored("PersistentVolume", &json!({"metadata": {"name": name}, "spec": spec})))
    }

    /// The object's name is its UID, unless `metadata` has another.
    fn object(kind: &str, key: &str, mut metadata: Value) -> (String, Vec<u8>) {
        let mut segments = key.rsplit('/');
        metadata["name"] = segments.next().into();
        metadata["namespace"] = segments.next().into();
        if metadata["uid"].is_null() {
            metadata["uid"] = metadata["name"].clone();
        }
        (key.to_owned(), stored(kind, &json!({"metadata": metadata})))
    }

    fn claim(key: &str, metadata: &Value) -> (String, Vec<u8>) {
        object("PersistentVolumeClaim", &format!("{CLAIMS}{key}"), metadata.clone())
    }

    fn terminating() -> Value {
        json!({"deletionTimestamp": "2001-01-01T00:00:00Z"})
    }

    fn owned_by(kind: &str, names: &[&str]) -> Value {
        let owners: Vec<_> = names.iter().map(|name| json!({"kind": kind, "name": name, "uid": name})).collect();
        json!({"ownerReferences": owners})
    }

    /// Returns what was done, and the volumes afterwards.
    fn restore(objects: Vec<(String, Vec<u8>)>) -> (Volumes, BTreeMap<String, Value>) {
        let (dir, machine) = testing::machine("");
        let path = dir.path().join("snapshot.db");
        snapshot::create(&path, &Contents::default(), &mut |_| Ok(())).unwrap();
        snapshot::put_all(&path, objects.into_iter().map(|(key, value)| (machine.registry_key(&key), value)).collect())
            .unwrap();

        let outcome = protect_in_snapshot(&machine, &path).unwrap();

        let [volumes] = snapshot::list(&path, &[machine.registry_key(VOLUMES)]).unwrap();
        let decoded = volumes.into_iter().filter_map(|(name, stored)| Some((name, codec::decode_any(&stored).ok()?)));
        (outcome, decoded.collect())
    }

    #[test]
    fn a_restore_carries_out_no_deletion_that_the_backup_had_begun() {
        let (outcome, volumes) = restore(vec![
            volume("a", "bound", "disks"),
            claim("a/bound", &json!({})),
            volume("a", "released", "disks"),
            volume("a", "replaced", "disks"),
            claim("a/replaced", &json!({"uid": "second"})),
            volume("a", "terminating", "disks"),
            claim("a/terminating", &terminating()),
            volume("b", "with-namespace", "disks"),
            claim("b/with-namespace", &json!({})),
            object("Namespace", "namespaces/b", terminating()),
        ]);

        assert_eq!(outcome.retained, ["released", "replaced", "terminating", "with-namespace"]);
        for (name, volume) in volumes {
            let expected = if name == "bound" { "Delete" } else { "Retain" };
            assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], expected, "{name}");
        }
    }

    #[test]
    fn a_claim_goes_with_its_last_owner_and_with_a_scaled_down_pod() {
        let owners = [
            object("ConfigMap", "configmaps/a/living", json!({})),
            object("ConfigMap", "configmaps/a/dying", terminating()),
            object("ConfigMap", "configmaps/a/dependent", owned_by("ConfigMap", &["dying"])),
            object("ConfigMap", "configmaps/a/cycle", owned_by("ConfigMap", &["cycle"])),
            object("Pod", "pods/a/db-0", json!({})),
            ("secrets/a/encrypted".to_owned(), b"k8s:enc:aescbc:v1:key:...".to_vec()),
        ];
        let claims = [
            ("of-living", owned_by("ConfigMap", &["living"])),
            ("of-both", owned_by("ConfigMap", &["living", "dying"])),
            ("of-cycle", owned_by("ConfigMap", &["cycle"])),
            ("of-encrypted", owned_by("Secret", &["encrypted"])),
            ("db-0-scratch", owned_by("Pod", &["db-0"])),
            ("data-db-0", owned_by("Pod", &["db-0"])),
            ("of-absent", owned_by("ConfigMap", &["absent"])),
            ("of-dependent", owned_by("ConfigMap", &["dependent"])),
            ("of-dying", owned_by("ConfigMap", &["dying"])),
        ];
        let pairs = claims.map(|(name, metadata)| [volume("a", name, "disks"), claim(&format!("a/{name}"), &metadata)]);

        let (outcome, _) = restore(owners.into_iter().chain(pairs.into_iter().flatten()).collect());

        assert_eq!(outcome.retained, ["data-db-0", "of-absent", "of-dependent", "of-dying"]);
    }

    #[test]
    fn a_local_volume_of_an_earlier_release_is_restored_with_its_record() {
        let (outcome, volumes) = restore(vec![
            volume("a", "local", LOCAL_DRIVER),
            claim("a/local", &json!({})),
            (format!("{VOLUMES}encrypted"), b"k8s:enc:aescbc:v1:key:...".to_vec()),
        ]);

        assert_eq!(volumes["local"]["metadata"]["annotations"][Directory::ANNOTATION], "created");
        assert_eq!((outcome.retained.len(), outcome.unreadable), (0, 1));
    }
}
