//! The writes. Each is sent with the user's own credentials, so the API server decides what is allowed.

mod manifest;
mod node;
mod object;

pub use object::perform;
