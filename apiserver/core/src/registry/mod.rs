//! The generic registry: what every kind has in common, and the few lines in which kinds differ.
//!
//! A write walks: [`ResourceDescriptor::default`], admission, [`ResourceDescriptor::default`] again, `WriteRules::before_create` or
//! `before_update` (system fields, preparation, validation), then the store's compare-and-set. A delete asks
//! [`deletion::decide`].

mod api_service;
pub mod deletion;
pub mod descriptor;
mod patches;
mod preconditions;
pub mod prepare;
mod strategies;
mod strategy;
mod subresource_fields;
pub mod write;

pub use crate::metadata::{validate_metadata, validate_metadata_update};
pub use descriptor::ResourceDescriptor;
pub use preconditions::{check_resource_version, check_update_preconditions};
pub use prepare::volume_status as stamp_volume_phase;
pub use strategies::{CUSTOM_STRATEGY, strategy_of};
pub use strategy::{GenerationRule, LaterDefault, StatusRule, Strategy};
