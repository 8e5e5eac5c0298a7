//! Reverse proxying: plain requests as streams, upgraded ones (WebSocket, SPDY) as raw bytes.

mod forward;
mod kubelet_path;

pub use forward::{Target, forward};
pub use kubelet_path::stream_path;
