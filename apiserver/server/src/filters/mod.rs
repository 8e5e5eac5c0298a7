//! The deadline, priority and fairness, and tracing. The router applies these filters, with those of `authn`, `audit` and `authz`.

pub mod deadline;
mod fairness;
mod max_in_flight;
pub mod traces;

pub use fairness::Fairness;
