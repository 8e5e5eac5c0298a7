//! Prometheus metrics that belong to a process: each is a `static` beside the code that it measures.
//!
//! A metric appears with its first sample. A label's values must come from a bounded set, and are not escaped.

#![forbid(unsafe_code)]

pub mod allocator;
mod family;
pub mod process;
pub mod text;

pub use family::{
    Counter, DEFAULT_BUCKETS, Gauge, Histogram, Timer, encode, encode_families, encode_registry, set_relayed,
};
