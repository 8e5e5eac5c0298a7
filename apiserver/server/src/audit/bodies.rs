//! Request and response bodies in audit events. Events hold JSON, whatever went over the wire.

use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use parking_lot::Mutex;
use serde_json::Value;
use std::io::Read as _;
use std::sync::Arc;
use xebec_api::codec;

/// A larger body, which only a list can be, is left out of its event.
const RECORDED_BYTES_MAX: usize = 8 << 20;

/// The extension of an audited request in which its handler leaves the object that it decoded. Auditing never decodes a
/// request itself: a client could then write a body that only the handler understands.
#[derive(Clone)]
pub struct RequestBody(Arc<Mutex<Recorded>>);

#[derive(Default)]
struct Recorded {
    is_wanted: bool,
    /// `None` until the handler has read the body.
    read_bytes: Option<usize>,
    object: Option<Value>,
}

impl RequestBody {
    /// The object is copied only if it `is_wanted`.
    pub(super) fn new(is_wanted: bool) -> Self {
        Self(Arc::new(Mutex::new(Recorded { is_wanted, ..Recorded::default() })))
    }

    /// Notes that the handler has read a body of this length.
    pub fn note_read(&self, bytes: usize) {
        self.0.lock().read_bytes = Some(bytes);
    }

    /// Keeps the decoded object or patch for the request's audit event.
    pub fn record(&self, object: &Value) {
        let mut recorded = self.0.lock();
        recorded.object = recorded.is_wanted.then(|| object.clone());
    }

    pub(super) fn was_read(&self) -> bool {
        self.0.lock().read_bytes.is_some()
    }

    /// Whether the event is incomplete without the object.
    pub(super) fn is_expected(&self) -> bool {
        let recorded = self.0.lock();
        recorded.is_wanted && recorded.read_bytes.is_some_and(|bytes| bytes > 0)
    }

    pub(super) fn take(&self) -> Option<Value> {
        self.0.lock().object.take()
    }
}

/// A copy of a response's body, with what is needed to decode it.
pub(super) struct BodyCopy {
    is_yaml: bool,
    is_gzip: bool,
    /// `None` once it has become too large.
    bytes: Option<Vec<u8>>,
}

impl BodyCopy {
    pub(super) fn new(headers: &HeaderMap) -> Self {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let is_yaml = header(CONTENT_TYPE).contains("yaml");
        let is_gzip = header(CONTENT_ENCODING) == "gzip";
        Self { is_yaml, is_gzip, bytes: Some(Vec::new()) }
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
