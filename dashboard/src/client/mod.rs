//! One user's access to the cluster: requests with that user's credentials, and what has been read with them.

mod api;
mod collection;
mod control_plane;
mod feed;
mod history;
mod memo;
mod usage;
mod user;

pub use api::{Api, ApiError};
pub use collection::{Collection, Item, Selection};
pub use control_plane::ControlPlane;
pub use feed::Reading;
pub use user::{Permission, User};
