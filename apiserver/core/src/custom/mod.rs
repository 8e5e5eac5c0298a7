//! Custom resources: parsed CRDs, and the pruning, defaulting and validation of their objects (kubernetes
//! `staging/src/k8s.io/apiextensions-apiserver`).
//!
//! A CRD yields a [`Kind`] for each served version; a [`ResourceDescriptor`](crate::registry::ResourceDescriptor) holds it where
//! built-in kinds have their strategy. An object is decoded, defaulted and validated by its structural
//! schema. [`naming`] decides which CRDs are served.

mod columns;
mod conform;
mod conversion;
pub mod conversion_error;
mod cost;
mod definition;
mod json_path;
pub mod kind;
mod limits;
mod lists;
mod metadata;
pub mod naming;
pub mod pruning;
mod rule_types;
mod rules;
mod schema;
pub(crate) mod warnings;

pub use columns::Column;
pub use conversion::{ConversionReview, ConversionWebhook};
pub use definition::{CLEANUP, Definition, condition, is_true, storage_version};
pub use kind::{Kind, ScalePaths};
pub use schema::{Additional, ListType, Schema};

pub(crate) use conform::check;
pub(crate) use conversion::{REVIEW_VERSIONS, has_invalid_ca_bundle};
pub(crate) use cost::{Cardinality, Costs};
pub(crate) use definition::set_condition;
pub use kind::steps;
pub(crate) use limits::exceeded_limit;
pub(crate) use pruning::{Unknown, prune};
pub(crate) use rule_types::RuleChecker;
pub(crate) use rules::is_transition_rule;
pub(crate) use schema::resolve;
