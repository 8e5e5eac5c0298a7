//! The kubelet on a hollow runtime, a mock CRI server and a real containerd.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

mod containerd;
mod hollow;
mod mock_cri;
mod support;

#[path = "../../src/proto.rs"]
mod proto;
