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
mod deprecated;
mod device_quota;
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
pub mod typed;
pub mod version;

#[allow(deprecated)]
pub use deprecated::facts;
pub use gvk::{GroupKind, GroupResource, GroupVersion, GroupVersionKind, GroupVersionResource, ParseGroupVersionError};
pub use int_or_string::IntOrString;
pub use quantity::Quantity;
pub use status::Status;

/// For Xebec's own crates. These change without notice.
#[doc(hidden)]
pub mod internal {
    pub mod declared_features;
    pub mod endpoint_differences;

    pub use crate::codec::protobuf_fields::{Filter, Member, Message};
    pub use crate::codec::{envelope::list_items, protobuf_typed::decode_typed};
    pub use crate::device_quota::{Accounting, EXTENDED_CLAIM};
    pub use crate::features::{Feature, Features, GateSettings};
    pub use crate::release::{MINOR_VERSION_HEADER, NEWEST_RELEASE_ANNOTATION, Release, UnknownRelease};
    pub use crate::resource::releases::{Lifecycle, all_resources, group_versions_of, resources_of};
    pub use crate::schema::releases::field_since;
}
