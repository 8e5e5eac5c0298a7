//! The wire contracts of Xebec, compiled from the `.proto` files of this crate: messages, gRPC clients and servers.
//!
//! Modules follow the packages: [`etcdserverpb`], [`mvccpb`], [`authpb`], [`v3lockpb`] and [`v3electionpb`] are etcd's v3
//! API, [`grpc`] the standard health protocol, [`xebec`] the store's peer protocol and its Batch service. A new
//! `.proto` file under `proto/` appears here automatically, under its package's name. [`was_not_sent`] tells whether a
//! failed call is safe to retry.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod internal;
mod unsent;

pub use unsent::was_not_sent;

mod generated {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    #![allow(deprecated, reason = "defines the deprecated CRI messages")]
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

pub use generated::*;

/// The most transactions in one `BatchTxn` call.
pub const BATCH_TXNS_MAX: usize = 128;

/// All descriptors as an encoded `google.protobuf.FileDescriptorSet`, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
