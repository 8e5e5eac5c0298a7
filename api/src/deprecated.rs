//! Earlier names of exported items.

/// Renamed to [`crate::schema`].
#[deprecated(note = "use `xebec_api::schema`")]
pub mod facts {
    pub use crate::schema::*;
    pub use crate::schema::{Schema as Facts, built_in_schema as facts};
}

/// Renamed to [`crate::codec::append_write_nonce`].
#[deprecated(note = "use `append_write_nonce`")]
pub fn sign(stored: &[u8], number: u32) -> Vec<u8> {
    crate::codec::append_write_nonce(stored, number)
}
