//! Gives a pod the directory of its local volume.

use std::{io, path::PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use tokio::sync::OwnedMutexGuard;
use xebec_api::typed::local_volume::{Directory, handle, node};
use xebec_client::{error_text::server_message, failure};
use xebec_node_core::{
    local_volume::{self, Origin},
    validate::path_component,
};

use super::LocalVolumes;
use crate::volumes::api_error;

impl LocalVolumes {
    /// Returns the directory, which stays in its place for as long as the guard is held. `known` is the volume as it was when its
    /// pod arrived.
    pub(in crate::volumes) async fn prepare(
        &self,
        known: &PersistentVolume,
    ) -> io::Result<(PathBuf, OwnedMutexGuard<()>)> {
        let name = path_component(handle(known).unwrap_or_default());
        let guard = self.locks.lock(name.to_string()).await;

        // Data of an earlier release does not wait for its record, which maintenance writes.
        let has_directory = self.dirs.traces(&name)?.has_directory;
        let is_settled = has_directory && (Directory::of(known).is_some() || !self.dirs.is_empty(&name)?);
        let is_recorded = !is_settled && self.settle(known, &name).await?;

        self.dirs.mark(&name, is_recorded)?;
        Ok((self.dirs.path(&name), guard))
    }

    /// Puts the directory in its place, by the volume's present state. Returns whether that has the record.
    async fn settle(&self, known: &PersistentVolume, name: &str) -> io::Result<bool> {
        let volume = self.api.get(&known.name_any()).await.map_err(api_error::into_io)?;
        if handle(&volume) != handle(known) {
            return Err(io::Error::other(
                "the PersistentVolume was replaced by one of another directory; delete the pod",
            ));
        }

        // A volume that is created again may have lost its record.
        let mut traces = self.dirs.traces(name)?;
        traces.has_marker |= Directory::of(known).is_some();
        match local_volume::origin(&volume, &self.api.node_name, traces) {
            Ok(Origin::Present) => {}
            Ok(Origin::New) => self.dirs.create(name)?,
            Ok(Origin::Aside) => return self.dirs.move_back(name).map(|()| false),
            Err(refusal) => {
                return Err(io::Error::other(format!("the directory {} {refusal}", self.dirs.path(name).display())));
            }
        }
        self.record_creation(&volume).await
    }

    /// `false` if this node cannot write the record at all. Its marker then has to do.
    async fn record_creation(&self, volume: &PersistentVolume) -> io::Result<bool> {
        if Directory::of(volume).is_some() {
            return Ok(true);
        }
        if node(volume) != Some(self.api.node_name.as_str()) {
            return Ok(false);
        }

        let Err(error) = self.api.record(volume, Directory::Created).await else { return Ok(true) };
        // Admission responds with the same code as an authorizer that lets no node write.
        if failure::is_forbidden(&error) && matches!(self.api.list().await, Ok(None)) {
            return Ok(false);
        }
        Err(io::Error::other(format!(
            "failed to record the new directory: {}; the node must be able to set the annotation {} of its PersistentVolume",
            server_message(&error),
            Directory::ANNOTATION
        )))
    }
}
