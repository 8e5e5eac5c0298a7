//! What a request asks for: its place in the URL space, its options and the media type it wants back.

pub mod accept;
mod info;
mod log_options;
mod options;
pub mod unsafe_deletion;

pub use accept::{
    MediaType, NegotiationError, Transform, Wanted, negotiate_discovery, negotiate_input, negotiate_output,
};
pub use info::{RequestInfo, Verb};
pub use log_options::check_log_options;
pub use options::{
    DeleteOptions, FieldValidation, ListOptions, OptionsError, Propagation, Query, ResourceVersionMatch, WriteOptions,
};
