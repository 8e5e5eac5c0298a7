//! Reverse proxying: plain requests as streams, upgraded ones (WebSocket, SPDY) as raw bytes.

mod forward;
mod kubelet_path;
mod links;
mod log_socket;
mod streams;

pub use forward::{Target, forward};
pub use kubelet_path::stream_path;
pub use links::rewrite_links;
pub use log_socket::forward_log;
pub use streams::NodeStreams;
