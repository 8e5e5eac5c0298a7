//! Standard base64 with the leniency of Go's `encoding/base64`: line breaks are passed over, trailing bits ignored.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

const ENGINE: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

pub(super) fn encode(bytes: &[u8]) -> String {
    ENGINE.encode(bytes)
}

/// The error is the offset of the first byte that is wrong.
pub(super) fn decode(text: &str) -> Result<Vec<u8>, usize> {
    let decoded =
        if text.contains(['\n', '\r']) { ENGINE.decode(text.replace(['\n', '\r'], "")) } else { ENGINE.decode(text) };
    let is_foreign = |c: char| !c.is_ascii_alphanumeric() && !"+/=\n\r".contains(c);
    decoded.map_err(|_| text.find(is_foreign).unwrap_or(text.len() / 4 * 4))
}
