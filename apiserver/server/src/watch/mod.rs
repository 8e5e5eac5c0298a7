//! Watches as clients see them: frames, selectors, bookmarks, the end of the stream.

mod differences;
mod frame;
mod gzip;
mod socket;
mod stream;
mod turns;

pub use frame::{FrameEncoder, Framing, Render, RenderStatus};
pub use gzip::compressed;
pub use socket::upgrade;
pub use stream::{WatchPlan, body};
