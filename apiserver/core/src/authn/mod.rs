//! The pure parts of authentication.

pub mod config;
pub mod external_signer;
pub mod jwt;
pub mod token_file;
pub mod trust;
mod user_info;
