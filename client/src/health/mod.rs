//! `/healthz`, `/livez`, `/readyz` and `/metrics` of a component: over plain HTTP, or as upstream serves them, over TLS with
//! authentication and authorization by the API server.

mod secure;
mod server;
mod slis;

pub use secure::{SecureServingError, SecureServingFlags};
pub use server::{Health, HealthError, start};
