//! The generic registry: what every kind has in common, and the few lines in which kinds differ.
//!
//! A write walks: [`ResourceDescriptor::default`], admission, [`ResourceDescriptor::default`] again, [`ResourceDescriptor::before_create`] or
//! [`ResourceDescriptor::before_update`] (system fields, preparation, validation), then the store's compare-and-set. A delete asks
//! [`deletion::decide`].

pub mod deletion;
mod descriptor;
mod metadata;
mod preconditions;
pub(crate) mod prepare;
mod strategies;
mod strategy;
mod subresource_fields;

#[allow(deprecated)]
pub use crate::deprecated::Row;
pub use descriptor::ResourceDescriptor;
pub(crate) use metadata::validate_annotations as annotations_errors;
pub(crate) use metadata::validate_labels as labels_errors;
pub(crate) use metadata::{is_loose_finalizer, loose_finalizers};
pub use metadata::{validate_metadata, validate_metadata_update};
pub use preconditions::{check_resource_version, check_update_preconditions};
pub use prepare::volume_status as stamp_volume_phase;
pub use strategies::strategy_of;
pub(crate) use strategy::path_segment_name;
pub use strategy::{GenerationRule, StatusRule, Strategy};
