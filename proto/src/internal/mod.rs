//! What only Xebec's own crates use. It may change in any release.

mod latencies;

pub use latencies::Latencies;
