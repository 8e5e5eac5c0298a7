//! Auditing: the policy, and the events of `audit.k8s.io/v1`.

mod event;
mod policy;

pub use event::Event;
pub use policy::{Level, Policy, RequestPolicy, Stage};
