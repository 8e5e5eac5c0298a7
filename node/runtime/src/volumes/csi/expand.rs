//! Grows a file system after its volume, and reports that in the claim's status.

use std::{io, path::Path};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Api, Patch, PatchParams};
use serde_json::Value;
use tonic::Code;
use xebec_client::EventType;
use xebec_node_core::{
    csi::{self, capability},
    pod,
};
use xebec_proto::csi::v1 as rpc;

use super::{
    call, is_uncertain,
    publish::{Volume, text},
    status_of,
};
use crate::volumes::{api_error, records::CsiVolume};

impl Volume<'_> {
    pub(super) async fn expand(&self, own: &CsiVolume, target: &Path) -> io::Result<()> {
        let name = match &self.source.claim {
            Some(name) if self.has(capability::EXPAND_VOLUME) && !self.source.read_only => name,
            _ => return Ok(()),
        };

        let claim = self.claims().get(name).await.map_err(api_error::into_io)?;
        let capacity = csi::capacity_bytes(&claim);
        let seen = *self.csi.sizes.lock().entry(target.to_owned()).or_insert(capacity);
        if csi::pending_expansion(&claim).is_none() {
            // Another node has completed the expansion of a shared volume.
            return if capacity > seen { self.grow(own, target, capacity).await } else { Ok(()) };
        }

        let claim = self.patch_claim(name, csi::expansion_step(&claim, "NodeResizeInProgress")).await?;
        let Some((bytes, done)) = csi::pending_expansion(&claim) else { return Ok(()) };
        let Err(error) = self.grow(own, target, bytes).await else {
            return self.patch_claim(name, done).await.map(drop);
        };

        let code = status_of(&error).map(tonic::Status::code);
        let is_infeasible = matches!(code, Some(Code::InvalidArgument | Code::OutOfRange | Code::NotFound));
        if !is_uncertain(&error) {
            let step = if is_infeasible { "NodeResizeInfeasible" } else { "NodeResizeInProgress" };
            self.patch_claim(name, csi::failed_expansion(&claim, step, &error.to_string(), Timestamp::now())).await?;
        }

        // A volume that cannot grow, or not while it is in use, is usable at its old size.
        if is_infeasible || code == Some(Code::FailedPrecondition) {
            self.request.event(EventType::Warning, "FileSystemResizeFailed", error.to_string());
            return Ok(());
        }
        Err(error)
    }

    fn claims(&self) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.csi.client.clone(), pod::namespace(&self.request.pod))
    }

    async fn patch_claim(&self, name: &str, patch: Value) -> io::Result<PersistentVolumeClaim> {
        self.claims()
            .patch_status(name, &PatchParams::default(), &Patch::Merge(patch))
            .await
            .map_err(api_error::into_io)
    }

    async fn grow(&self, own: &CsiVolume, target: &Path, required_bytes: i64) -> io::Result<()> {
        let request = rpc::NodeExpandVolumeRequest {
            volume_id: own.handle.clone(),
            volume_path: text(target),
            capacity_range: Some(rpc::node_expand_volume_request::CapacityRange { required_bytes }),
            staging_target_path: own.staging.as_deref().map(text).unwrap_or_default(),
            volume_capability: self.capability(),
            secrets: self.secret(self.source.expand_secret.as_ref()).await?,
        };
        call("NodeExpandVolume", self.client.clone().node_expand_volume(request)).await?;

        self.csi.sizes.lock().insert(target.to_owned(), required_bytes);
        let message = format!(
            "MountVolume.NodeExpandVolume succeeded for volume {:?} {}",
            self.request.dir_name(),
            self.csi.node_name
        );
        self.request.event(EventType::Normal, "FileSystemResizeSuccessful", message);
        Ok(())
    }
}
