//! The node plugin of the run's CSI driver. It runs in the run's process, and reaches a node's paths through the host's shared mount.

use std::{fs, path::PathBuf, sync::Arc};

use anyhow::Context as _;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Result, Status, transport::Server};
use xebec_cluster::Host;
use xebec_proto::{
    csi::v1::{
        self as rpc, Empty,
        node_server::{Node, NodeServer},
    },
    pluginregistration::{
        InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
        registration_server::{Registration, RegistrationServer},
    },
};

use super::disks::{DRIVER, Disks};

/// The node's name for the host's directory `kubelet`.
const KUBELET_DIR: &str = "/var/lib/kubelet/";

#[derive(Clone)]
struct Plugin {
    node: String,
    kubelet_dir: PathBuf,
    disks: Arc<Disks>,
}

/// Serves the plugin and its registration on one socket, until it is dropped.
pub(super) async fn serve(host: &Host, disks: Arc<Disks>) -> anyhow::Result<()> {
    let plugin = Plugin { node: host.name.clone(), kubelet_dir: host.dir.join("kubelet"), disks };
    let registry = plugin.kubelet_dir.join("plugins_registry");
    fs::create_dir_all(&registry)?;
    let listener = UnixListener::bind(registry.join("disks.sock")).context("failed to create the driver's socket")?;

    let server =
        Server::builder().add_service(RegistrationServer::new(plugin.clone())).add_service(NodeServer::new(plugin));
    Ok(server.serve_with_incoming(UnixListenerStream::new(listener)).await?)
}

impl Plugin {
    fn on_machine(&self, target: &str) -> Result<PathBuf> {
        let below = target.strip_prefix(KUBELET_DIR);
        let below = below.ok_or_else(|| Status::invalid_argument(format!("{target} is not below {KUBELET_DIR}")))?;
        Ok(self.kubelet_dir.join(below))
    }
}

fn respond(result: anyhow::Result<()>) -> Result<Response<Empty>> {
    result.map(|()| Empty {}.into()).map_err(|error| Status::failed_precondition(format!("{error:#}")))
}

fn unsupported<T>() -> Result<T> {
    Err(Status::unimplemented("the driver has no optional capability"))
}

#[tonic::async_trait]
impl Registration for Plugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>> {
        let supported_versions = vec!["1.0.0".to_owned()];
        Ok(PluginInfo { r#type: "CSIPlugin".into(), name: DRIVER.into(), endpoint: String::new(), supported_versions }
            .into())
    }

    /// The agent logs a failure, and registers the plugin again.
    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>> {
        Ok(RegistrationStatusResponse {}.into())
    }
}

#[tonic::async_trait]
impl Node for Plugin {
    async fn node_publish_volume(&self, request: Request<rpc::NodePublishVolumeRequest>) -> Result<Response<Empty>> {
        let request = request.into_inner();
        respond(self.disks.mount(&request.volume_id, &self.node, &self.on_machine(&request.target_path)?))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<rpc::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<Empty>> {
        let request = request.into_inner();
        respond(self.disks.unmount(&request.volume_id, &self.on_machine(&request.target_path)?))
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Result<Response<rpc::NodeGetInfoResponse>> {
        Ok(rpc::NodeGetInfoResponse { node_id: self.node.clone(), ..Default::default() }.into())
    }

    async fn node_get_capabilities(&self, _: Request<Empty>) -> Result<Response<rpc::NodeGetCapabilitiesResponse>> {
        Ok(rpc::NodeGetCapabilitiesResponse::default().into())
    }

    async fn node_stage_volume(&self, _: Request<rpc::NodeStageVolumeRequest>) -> Result<Response<Empty>> {
        unsupported()
    }

    async fn node_unstage_volume(&self, _: Request<rpc::NodeUnstageVolumeRequest>) -> Result<Response<Empty>> {
        unsupported()
    }

    async fn node_expand_volume(&self, _: Request<rpc::NodeExpandVolumeRequest>) -> Result<Response<Empty>> {
        unsupported()
    }

    async fn node_get_volume_stats(
        &self,
        _: Request<rpc::NodeGetVolumeStatsRequest>,
    ) -> Result<Response<rpc::NodeGetVolumeStatsResponse>> {
        unsupported()
    }
}
