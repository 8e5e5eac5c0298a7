//! What a CSI driver's provisioner and resizer write.

use std::sync::Arc;

use serde_json::{Value, json};
use xebec_api::{Quantity, Status, meta};
use xebec_apiserver_core::{patch::PatchType, request::DeleteOptions};

use super::{Driver, is_deleting};
use crate::{
    api::{Writer, kind},
    scenario::objects::{self, PROVISIONER, object},
};

impl Driver {
    pub(super) fn sync_volumes(&mut self, writer: &mut Writer<'_>) -> Result<(), Status> {
        let volumes = self.sorted("PersistentVolume");
        for claim in self.sorted("PersistentVolumeClaim") {
            let is_ordered = meta::annotation(&claim, "volume.kubernetes.io/storage-provisioner") == Some(PROVISIONER);
            match volumes.iter().find(|volume| volume["spec"]["claimRef"]["uid"] == meta::uid(&claim)) {
                Some(volume) if claim["status"]["phase"] == "Bound" => expand(writer, &claim, volume)?,
                None if is_ordered && claim["spec"]["volumeName"].is_null() && !is_deleting(&claim) => {
                    self.provision(writer, &claim)?;
                }
                _ => {}
            }
        }

        for volume in volumes {
            if volume["status"]["phase"] == "Released" && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" {
                writer.delete(&volume, &DeleteOptions::default())?;
            }
        }
        Ok(())
    }

    fn provision(&mut self, writer: &mut Writer<'_>, claim: &Value) -> Result<(), Status> {
        self.provisioned_volumes += 1;
        let name = format!("{}-provisioned{}", self.namespace, self.provisioned_volumes);

        let wanted = &claim["spec"];
        let spec = json!({
            "storageClassName": wanted["storageClassName"], "accessModes": wanted["accessModes"],
            "volumeMode": wanted["volumeMode"], "capacity": wanted["resources"]["requests"],
            "persistentVolumeReclaimPolicy": "Delete",
            "csi": {"driver": PROVISIONER, "volumeHandle": name},
            "nodeAffinity": meta::annotation(claim, "volume.kubernetes.io/selected-node").map(objects::on_node),
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": self.namespace, "name": meta::name(claim), "uid": meta::uid(claim),
            },
        });
        let fields =
            json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER}}, "spec": spec});
        writer.create(kind("PersistentVolume"), "", object("PersistentVolume", &name, fields)).map(drop)
    }
}

fn expand(writer: &mut Writer<'_>, claim: &Arc<Value>, volume: &Arc<Value>) -> Result<(), Status> {
    let size = |resources: &Value| meta::str_at(resources, &["storage"]).parse::<Quantity>().ok();
    let wanted = &claim["spec"]["resources"]["requests"];
    if size(wanted) <= size(&volume["spec"]["capacity"]) {
        return Ok(());
    }

    writer.patch(volume, "", PatchType::Merge, &json!({"spec": {"capacity": wanted}}))?;
    writer.patch(claim, "status", PatchType::Merge, &json!({"status": {"capacity": wanted}})).map(drop)
}
