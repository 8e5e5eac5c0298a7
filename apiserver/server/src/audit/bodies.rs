//! Request and response bodies in audit events. Events hold JSON, whatever went over the wire.

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{Extensions, HeaderMap};
use serde_json::Value;
use std::io::Read as _;
use std::sync::{Arc, OnceLock};
use xebec_api::codec;

/// A larger body, which only a list can be, is left out of its event.
const RECORDED_BYTES_MAX: usize = 8 << 20;

/// The extension of an audited request in which its handler leaves the body. Auditing never reads a body itself: that
/// would happen before authorization and fairness.
#[derive(Clone, Default)]
pub struct RequestBody(pub(super) Arc<OnceLock<Bytes>>);

impl RequestBody {
    /// Keeps the body for the request's audit event, if it has one.
    pub fn record(extensions: &Extensions, body: &Bytes) {
        if let Some(Self(slot)) = extensions.get() {
            slot.get_or_init(|| body.clone());
        }
    }
}

/// A copy of a body, with what is needed to decode it.
pub(super) struct BodyCopy {
    is_yaml: bool,
    is_gzip: bool,
    /// `None` once it has become too large.
    bytes: Option<Vec<u8>>,
}

impl BodyCopy {
    pub(super) fn new(headers: &HeaderMap) -> Self {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (is_yaml, is_gzip) = (header(CONTENT_TYPE).contains("yaml"), header(CONTENT_ENCODING) == "gzip");
        Self { is_yaml, is_gzip, bytes: Some(Vec::new()) }
    }

    /// The server does not decompress request bodies, so neither does their audit.
    pub(super) fn of_request(headers: &HeaderMap) -> Self {
        Self { is_gzip: false, ..Self::new(headers) }
    }

    pub(super) fn extend(&mut self, data: &[u8]) {
        self.bytes.take_if(|bytes| bytes.len() + data.len() > RECORDED_BYTES_MAX);
        if let Some(bytes) = &mut self.bytes {
            bytes.extend_from_slice(data);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.as_ref().is_some_and(Vec::is_empty)
    }

    /// `None` if the body is too large or malformed.
    pub(super) fn decode(self) -> Option<Value> {
        let mut bytes = self.bytes?;
        if self.is_gzip {
            let mut plain = Vec::new();
            flate2::read::GzDecoder::new(&bytes[..]).take(RECORDED_BYTES_MAX as u64).read_to_end(&mut plain).ok()?;
            bytes = plain;
        }
        if self.is_yaml {
            xebec_yaml::read(&bytes).ok().map(|document| document.value)
        } else {
            codec::decode_any(&bytes).ok()
        }
    }
}
