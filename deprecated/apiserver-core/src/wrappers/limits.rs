//! The released check of a body before it is decoded.

use live::limits::{Extent, check_counts};
use xebec_api::{
    Status,
    codec::{Census, MAGIC},
};

/// Checks that a body may be decoded, and estimates the memory that its request will take, in bytes. The YAML
/// reader has limits of its own.
///
/// # Errors
/// 413 if it has too many maps or values.
#[deprecated(note = "decode within a `codec::Budget`")]
pub fn check_body(body: &[u8]) -> Result<usize, Status> {
    let census = if body.starts_with(MAGIC) { Census::of_envelope(body) } else { Census::of_json(body) };
    check_counts(census, 1)?;
    Ok(Extent { depth: 0, bytes: body.len(), census }.write_memory_bytes())
}

#[cfg(test)]
mod tests {
    use live::limits::{BODY_MAPS_MAX, BODY_VALUES_MAX};

    use super::*;

    #[test]
    fn a_body_of_tiny_values_is_rejected() {
        let list = |item: &str, count: usize| format!("[{}]", vec![item; count].join(",")).into_bytes();
        assert!(check_body(&list("{}", 1000)).expect("small") > 1000 * size_of::<serde_json::Value>());
        assert!(check_body(&list("{}", BODY_MAPS_MAX + 1)).expect_err("too many").message.ends_with("65536 maps"));
        assert!(check_body(&list("0", BODY_VALUES_MAX + 1)).expect_err("too many").message.ends_with("500000 values"));
    }
}
