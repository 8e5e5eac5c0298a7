//! Seeded sequences of requests: the life of some objects of a built-in kind, or of a CRD and its objects.
//!
//! Both servers get each step at once, and their responses, warnings and watch events are compared before the next. Each sequence
//! has a namespace and an API group of its own, so many run side by side.

mod aliases;
mod built_in;
mod client;
mod crd;
mod run;
mod schema;
mod script;
mod step;
mod template;
mod webhooks;

pub use run::compare;
