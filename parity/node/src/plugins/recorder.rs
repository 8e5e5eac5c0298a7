//! A CSI driver, a DRA driver and a device plugin that record their calls, and a plugin that hangs.

use std::{
    convert::Infallible,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Result;
use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::{net::UnixListener, task::JoinSet};
use xebec_h2_authority::Rewriting;

use super::wire::{self, field, integers};
use crate::node::Node;

pub(super) const CSI_DRIVER: &str = "csi.example.com";
pub(super) const DRA_DRIVER: &str = "dra.example.com";
pub(super) const RESOURCE: &str = "example.com/device";
/// The type, the name and the version with which each registers.
pub(super) const PLUGINS: [[&str; 3]; 3] = [
    ["CSIPlugin", CSI_DRIVER, "1.0.0"],
    ["DRAPlugin", DRA_DRIVER, "v1.DRAPlugin"],
    ["DevicePlugin", RESOURCE, "v1beta1"],
];
/// STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS, SINGLE_NODE_MULTI_WRITER and VOLUME_MOUNT_GROUP.
const CSI_CAPABILITIES: [u64; 4] = [1, 2, 5, 6];
/// A gRPC message follows a flag and its length.
const PREFIX_BYTES: usize = 5;

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Call {
    pub(super) plugin: &'static str,
    pub(super) method: String,
    pub(super) request: String,
}

/// The plugins of one node. They serve until this is dropped.
pub(super) struct Recorder {
    pub(super) calls: Arc<Mutex<Vec<Call>>>,
    dir: PathBuf,
    _hung: UnixListener,
    _servers: JoinSet<()>,
}

#[derive(Clone)]
struct Plugin {
    identity: [&'static str; 3],
    kubelet_dir: PathBuf,
    calls: Arc<Mutex<Vec<Call>>>,
}

impl Recorder {
    pub(super) fn start(node: &Node) -> Result<Self> {
        let kubelet_dir = node.host.dir.join("kubelet");
        let dir = kubelet_dir.join("plugins_registry/parity");
        fs::create_dir_all(&dir)?;
        let hung = UnixListener::bind(dir.join("0-hung.sock"))?;

        let calls = Arc::<Mutex<_>>::default();
        let mut servers = JoinSet::new();
        for identity in PLUGINS {
            let listener = UnixListener::bind(dir.join(format!("{}.sock", identity[0])))?;
            servers.spawn(Plugin { identity, kubelet_dir: kubelet_dir.clone(), calls: calls.clone() }.serve(listener));
        }
        Ok(Self { calls, dir, _hung: hung, _servers: servers })
    }

    pub(super) fn count(&self, method: &str) -> usize {
        self.calls.lock().iter().filter(|call| call.method == method).count()
    }

    pub(super) fn stop(self) -> Result<()> {
        Ok(fs::remove_dir_all(&self.dir)?)
    }
}

impl Plugin {
    async fn serve(self, listener: UnixListener) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let plugin = self.clone();
            let service = service_fn(move |request| plugin.clone().handle(request));
            let stream = TokioIo::new(Rewriting::new(stream));
            connections.spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
        }
    }

    async fn handle(self, request: Request<Incoming>) -> Result<Response<Body>> {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let body = request.into_body().collect().await?.to_bytes();
        let message = body.get(PREFIX_BYTES..).unwrap_or_default();
        let call = Call { plugin: self.identity[0], method: method.clone(), request: wire::describe(message) };
        self.calls.lock().push(call);

        let response = self.respond(&method, message)?;
        let code = if response.is_some() { tonic::Code::Ok } else { tonic::Code::Unimplemented };
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", (code as i32).into());

        let data = response.map(|message| [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
        let data = stream::iter(data.map(|data| Frame::data(data.into())));
        let end = if method == "ListAndWatch" {
            stream::pending().boxed()
        } else {
            stream::iter([Frame::trailers(trailers)]).boxed()
        };
        Ok(Response::builder()
            .header("content-type", "application/grpc")
            .body(StreamBody::new(data.chain(end).map(Ok).boxed()))?)
    }

    /// `None` for a method that is not implemented.
    fn respond(&self, method: &str, request: &[u8]) -> Result<Option<Vec<u8>>> {
        let [kind, name, version] = self.identity;
        let entry = |key: &[u8], value: &[u8]| field(1, [field(1, key), field(2, value)].concat());

        Ok(Some(match method {
            "GetInfo" => [field(1, kind), field(2, name), field(4, version)].concat(),
            "NodeGetInfo" => [field(1, "id"), field(3, entry(b"example.com/rack", b"a"))].concat(),
            "NodeGetCapabilities" => CSI_CAPABILITIES.map(|kind| field(1, field(1, integers(&[kind])))).concat(),
            "NodeGetVolumeStats" => {
                [[700, 1000, 300, 1], [40, 50, 10, 2]].map(|usage| field(1, integers(&usage))).concat()
            }
            "NodePublishVolume" => {
                let target = Path::new(str::from_utf8(wire::get(request, 4))?);
                fs::create_dir_all(self.kubelet_dir.join(target.strip_prefix("/var/lib/kubelet")?))?;
                Vec::new()
            }
            "NodePrepareResources" | "NodeUnprepareResources" => entry(wire::get(wire::get(request, 1), 2), b""),
            "GetDevicePluginOptions" => integers(&[1, 1]),
            "ListAndWatch" => [entry(b"a", b"Healthy"), entry(b"b", b"Healthy"), entry(b"c", b"Unhealthy")].concat(),
            "GetPreferredAllocation" => field(1, field(1, "b")),
            "Allocate" => field(1, entry(b"DEVICE", b"b")),
            "NotifyRegistrationStatus"
            | "NodeStageVolume"
            | "NodeUnstageVolume"
            | "NodeUnpublishVolume"
            | "PreStartContainer" => Vec::new(),
            _ => return Ok(None),
        }))
    }
}
