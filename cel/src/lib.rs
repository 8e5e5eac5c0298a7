//! The Common Expression Language with Kubernetes' function libraries (ADR 0033): parser, type checker and an
//! interpreter that accounts for cost while it runs.
//!
//! Clients write these expressions, so every recursion and allocation is bounded by one of the [`limits`].
//!
//! ```
//! use serde_json::json;
//! use xebec_cel::{Environment, Type};
//!
//! let environment = Environment::default().variable("claims", Type::map(Type::String, Type::Dyn));
//! let program = environment.compile("'oidc:' + claims.sub", &[Type::String]).unwrap();
//! assert_eq!(program.evaluate_json(&[("claims", &json!({"sub": "jo"}))]), Ok(json!("oidc:jo")));
//! ```

#![forbid(unsafe_code)]
// What this crate exports is promised for ever (docs/compatibility.md).
#![warn(missing_docs, clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod ast;
mod budget;
mod checker;
mod compare;
mod comprehension;
mod device;
mod error;
mod escaping;
mod estimate;
pub mod formats;
mod interpreter;
mod lexer;
mod library;
pub mod limits;
mod parser;
mod pattern;
mod program;
mod schema;
#[cfg(test)]
mod tests;
mod types;
mod unordered;
mod value;

pub use budget::Budget;
pub use device::DeviceSelector;
pub use error::{CompileError, Error};
pub use interpreter::{Activation, Variables};
pub use library::authorizer::{AccessCheck, AccessDecision, AccessDecisions};
pub use pattern::{Pattern, PatternError};
pub use program::{Environment, Program};
pub use schema::Schema;
pub use types::Type;
pub use value::Value;

use escaping::unescape;
