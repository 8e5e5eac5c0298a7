//! CEL in admission: match conditions, ValidatingAdmissionPolicy (KEP-3488) and MutatingAdmissionPolicy (KEP-3962).
//!
//! A [`Policy`] is compiled once for each revision. The server finds its [`Binding`]s and their params, and evaluates
//! it once for each param. An evaluation that needs the authorizer returns the check as its error ([`Evaluated`]); the
//! server adds the decision and evaluates again.

pub mod binding;
mod compile;
mod conditions;
mod environment;
mod expression;
mod mutating;
#[cfg(test)]
mod tests;
mod type_check;
mod validating;
mod validation;

pub use binding::{Binding, MatchResources, ParamQuery, is_exempt};
pub use compile::{Policy, param_kind};
pub use conditions::MatchConditions;
pub use expression::{Evaluated, Inputs};
pub use mutating::{Mutation, Patch};
pub use type_check::{KindSchema, type_checked_resources, type_checking};
pub use validating::{Report, Validated};

pub(crate) use validation::expression_errors;
