//! Requests and responses with the fields of `proto/cri_additions.proto`.

use std::marker::PhantomData;

use bytes::BufMut as _;
use http::uri::PathAndQuery;
use k8s_openapi::api::core::v1::{ContainerUser, LinuxContainerUser};
use prost::Message;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, EncodeBuf, Encoder},
    transport::Channel,
};
use tonic_prost::ProstDecoder;
use xebec_node_core::{runtime_features::RuntimeFeatures, user_namespace::IDS_PER_POD};
use xebec_proto::runtime::v1 as cri;

use crate::{
    proto::cri_additions as added,
    runtime::{ContainerDetails, ContainerSpec, SandboxSpec},
};

/// Calls a method of the runtime service with a request that is encoded already.
pub(super) async fn call<R: Message + Default + 'static>(
    channel: &Channel,
    method: &str,
    request: Vec<u8>,
) -> tonic::Result<tonic::Response<R>> {
    let path = PathAndQuery::try_from(format!("/runtime.v1.RuntimeService/{method}")).expect("method names are ASCII");
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    client.unary(tonic::Request::new(request), path, PreEncoded(PhantomData)).await
}

struct PreEncoded<R>(PhantomData<R>);

impl<R: Message + Default + 'static> Codec for PreEncoded<R> {
    type Encode = Vec<u8>;
    type Decode = R;
    type Encoder = Self;
    type Decoder = ProstDecoder<R>;

    fn encoder(&mut self) -> Self {
        Self(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

impl<R> Encoder for PreEncoded<R> {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, request: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&request);
        Ok(())
    }
}

fn merged(base: &impl Message, additions: &impl Message) -> Vec<u8> {
    [base.encode_to_vec(), additions.encode_to_vec()].concat()
}

fn id_mappings(sandbox: &SandboxSpec) -> Vec<added::IdMapping> {
    sandbox
        .first_host_id
        .iter()
        .map(|&host_id| added::IdMapping { host_id, container_id: 0, length: IDS_PER_POD })
        .collect()
}

/// Absent for the host's user namespace: containerd compares a container's with its sandbox's, which may be older than this field.
fn namespaces(sandbox: &SandboxSpec) -> Option<added::NamespaceOption> {
    sandbox.first_host_id?;
    let own = added::UserNamespace {
        mode: cri::NamespaceMode::Pod as i32,
        uids: id_mappings(sandbox),
        gids: id_mappings(sandbox),
    };
    Some(added::NamespaceOption { userns_options: Some(own) })
}

fn sandbox_config(sandbox: &SandboxSpec) -> added::PodSandboxConfig {
    let security_context = Some(added::LinuxSandboxSecurityContext { namespace_options: namespaces(sandbox) });
    added::PodSandboxConfig { linux: Some(added::LinuxPodSandboxConfig { security_context }) }
}

pub(super) fn run_sandbox_request(sandbox: SandboxSpec) -> Vec<u8> {
    let additions = added::RunPodSandboxRequest { config: Some(sandbox_config(&sandbox)) };
    merged(&cri::RunPodSandboxRequest { config: Some(sandbox.config), runtime_handler: sandbox.handler }, &additions)
}

pub(super) fn create_container_request(sandbox_id: &str, container: ContainerSpec, sandbox: SandboxSpec) -> Vec<u8> {
    let ContainerSpec { mut config, mut image_mounts } = container;
    let mut mounts = Vec::new();
    for mount in std::mem::take(&mut config.mounts) {
        let mut additions = added::Mount {
            uid_mappings: id_mappings(&sandbox),
            gid_mappings: id_mappings(&sandbox),
            ..Default::default()
        };
        if let Some(image) = image_mounts.remove(&mount.container_path) {
            additions.image = Some(added::ImageSpec { image: image.id, user_specified_image: image.reference });
            additions.image_sub_path = image.sub_path;
        }
        mounts.push(merged(&mount, &additions));
    }

    let security_context = Some(added::LinuxContainerSecurityContext { namespace_options: namespaces(&sandbox) });
    let additions = added::CreateContainerRequest {
        config: Some(added::ContainerConfig { mounts, linux: Some(added::LinuxContainerConfig { security_context }) }),
        sandbox_config: Some(sandbox_config(&sandbox)),
    };
    let base = cri::CreateContainerRequest {
        pod_sandbox_id: sandbox_id.to_owned(),
        config: Some(config),
        sandbox_config: Some(sandbox.config),
    };
    merged(&base, &additions)
}

pub(super) fn features(version: &cri::VersionResponse, status: added::StatusResponse) -> RuntimeFeatures {
    let mut features = RuntimeFeatures::of_version(&version.runtime_name, &version.runtime_version);
    features.supplemental_groups_policy = status.features.unwrap_or_default().supplemental_groups_policy;
    for handler in status.runtime_handlers {
        let reported = handler.features.unwrap_or_default();
        let own = features.handlers.entry(handler.name).or_default();
        own.recursive_read_only = reported.recursive_read_only_mounts;
        own.user_namespaces = reported.user_namespaces;
    }
    features
}

pub(super) fn details(response: added::ContainerStatusResponse) -> ContainerDetails {
    let status = response.status.unwrap_or_default();
    let linux = status.user.and_then(|user| user.linux).map(|user| LinuxContainerUser {
        uid: user.uid,
        gid: user.gid,
        supplemental_groups: Some(user.supplemental_groups).filter(|groups| !groups.is_empty()),
    });
    ContainerDetails {
        user: linux.map(|linux| ContainerUser { linux: Some(linux) }),
        annotations: status.annotations.into_iter().collect(),
    }
}
