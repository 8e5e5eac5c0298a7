//! JSON text, for replies, cache entries and stored custom resources.

/// The JSON text of a value. `to_string` takes longer, through `Display`.
pub fn to_json(value: &serde_json::Value) -> Vec<u8> {
    // Most objects fit, and growing a buffer copies it.
    let mut json = Vec::with_capacity(4096);
    serde_json::to_writer(&mut json, value).expect("a Value has only strings as keys");
    json
}
