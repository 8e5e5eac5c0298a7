//! The wire contracts of Xebec, compiled from the `.proto` files of this crate: messages, gRPC clients and servers.
//!
//! [`etcdserverpb`], [`mvccpb`], [`authpb`], [`v3lockpb`] and [`v3electionpb`] are etcd's v3 API, [`grpc`] the standard health
//! protocol, and [`xebec`] the store's peer protocol and its Batch service. A package whose own name says little, such as `v1`,
//! is named after its interface. [`was_not_sent`] tells whether a failed call is safe to retry.

#![forbid(unsafe_code)]

mod latencies;
mod unsent;

pub use generated::{
    authpb, csi, etcdserverpb, grpc, mvccpb, opentelemetry::proto::collector::trace::v1 as otlp, pluginregistration,
    runtime::v1 as cri, v1 as external_jwt, v1beta1 as device_plugin, v2 as kms, v3electionpb, v3lockpb, xebec,
};
pub use latencies::Latencies;
pub use unsent::was_not_sent;

mod generated {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

/// The most transactions in one `BatchTxn` call.
pub const BATCH_TXNS_MAX: usize = 128;

/// Metadata of a Range: the bytes of key-values at which the response ends, as if at its `limit`. It has at least one. etcd ignores this.
pub const PAGE_BYTES_METADATA: &str = "xebec-page-bytes";

/// All descriptors as an encoded `google.protobuf.FileDescriptorSet`, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
