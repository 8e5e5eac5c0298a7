//! The decisions of the cloud controller manager, whatever the provider.

pub mod node;
pub mod pool;
pub mod route;
pub mod service;
