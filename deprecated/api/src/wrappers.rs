//! Earlier names of exported items.

/// Renamed to [`live::schema`].
#[deprecated(note = "use `xebec_api::schema`")]
pub mod facts {
    pub use live::schema::{Schema as Facts, built_in_schema as facts, *};
}

/// Renamed to [`live::codec::append_write_nonce`].
#[deprecated(note = "use `append_write_nonce`")]
pub fn sign(stored: &[u8], number: u32) -> Vec<u8> {
    live::codec::append_write_nonce(stored, number)
}
