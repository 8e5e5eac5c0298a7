//! What releases up to 0.4.0 exported as `xebec-proto`. The code is in `proto/`.
//!
//! A released message can gain no field, and a released service no method. So the packages that have grown since are compiled
//! here from their released schemas.

#![forbid(unsafe_code)]

pub use generated::{csi, runtime, v1beta1};
pub use live::{
    BATCH_TXNS_MAX, authpb, etcdserverpb, grpc, kms as v2, mvccpb, pluginregistration, v3electionpb, v3lockpb,
    was_not_sent,
};

pub mod xebec {
    pub use live::xebec::{batch, peer};
}

mod generated {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    #![allow(deprecated, reason = "defines the deprecated CRI messages")]
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

/// The descriptors of these packages as an encoded `google.protobuf.FileDescriptorSet`, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
