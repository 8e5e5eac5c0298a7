//! The Kubernetes object model as data: kinds, the schema, the JSON and protobuf codec, selectors, quantities and
//! `Status`.
//!
//! Objects are `serde_json::Value`s in the shape Go's `encoding/json` would print them; nothing here knows a kind by
//! name, but for what is measured ([`pod_resources`], [`quota`]). What distinguishes one kind from another is a line in
//! [`schema`] (its fields) or a row in [`resource`] (its URL, verbs and storage key).
//!
//! Pure: no IO, no clock, no randomness.

#![forbid(unsafe_code)]

pub mod codec;
pub mod cron;
pub mod declared_features;
pub mod deletion_cause;
mod device_quota;
pub mod endpoint_differences;
pub mod feature_gates;
mod features;
pub mod field;
mod gvk;
mod int_or_string;
pub mod known_masters;
pub mod meta;
pub mod name_rules;
pub mod pod_resources;
pub mod quantity;
pub mod quota;
mod release;
pub mod resource;
pub mod schema;
pub mod selector;
pub mod status;
pub mod time;
pub mod token_request;
pub mod typed;
pub mod url;
pub mod version;

pub use device_quota::{Accounting, EXTENDED_CLAIM};
pub use features::{Feature, Features, GateSettings};
pub use gvk::{GroupKind, GroupResource, GroupVersion, GroupVersionKind, GroupVersionResource, ParseGroupVersionError};
pub use int_or_string::IntOrString;
pub use quantity::Quantity;
pub use release::{MINOR_VERSION_HEADER, NEWEST_RELEASE_ANNOTATION, Release, UnknownRelease, UnservedCluster};
pub use status::Status;
