//! A pod as the scheduler and the controllers cache it (ADR 111). This crate is internal.
//!
//! Every master caches all pods, and a `Pod` of `k8s_openapi` takes over 10 KiB. A [`CachedPod`] has only the fields that a loop
//! reads, and shares its spec with the other pods of its template. So it must only ever be patched, never written back.
//!
//! The product makes one with a [`PodDecoder`], from protobuf. `From<&Pod>` and `Deserialize` give the same value without sharing.

#![forbid(unsafe_code)]

mod allocation;
mod decoder;
mod interner;
mod metadata;
mod pod;
mod spec;
mod status;

pub use allocation::{Allocation, ContainerAllocation};
pub use decoder::PodDecoder;
pub use pod::CachedPod;
pub use status::{Condition, ContainerState, ContainerStatus, Status};
