//! Custom resources: what a CustomResourceDefinition says of its objects, as data, and what follows from that (kubernetes
//! `staging/src/k8s.io/apiextensions-apiserver`).
//!
//! A definition becomes a [`Kind`] for each version that is served; a [`ResourceDescriptor`](crate::registry::Row) holds it where
//! built-in kinds have their strategy. An object is read ([`Kind::decode`]), defaulted and validated by its structural
//! schema. [`naming`] decides which definitions are served.

mod columns;
mod conform;
mod cost;
mod definition;
mod formats;
mod inference;
mod json_path;
mod kind;
mod lists;
mod metadata;
pub mod naming;
mod pattern;
mod pruning;
mod rules;
mod schema;
pub(crate) mod warnings;

pub use columns::Column;
pub use definition::{CLEANUP, Definition, condition, is_true, storage_version};
pub use kind::{Kind, ScalePaths};
pub use schema::{Additional, ListType, Schema};

pub(crate) use conform::check;
pub(crate) use definition::set_condition;
pub(crate) use inference::{Times, problems as rule_problems, resolve};
pub(crate) use kind::steps;
pub(crate) use pattern::compile as compile_pattern;
pub(crate) use pruning::{Unknown, prune};
pub(crate) use rules::compares_with_old;
