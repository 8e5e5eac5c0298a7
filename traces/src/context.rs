//! What names a span across processes: the `traceparent` header of W3C Trace Context.

use http::{HeaderMap, HeaderValue};

const TRACEPARENT: &str = "traceparent";
const SAMPLED_FLAG: u128 = 1;

/// A span's trace, its ID, and whether the trace is recorded. Neither ID is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    pub(crate) trace_id: u128,
    pub(crate) span_id: u64,
    pub(crate) is_sampled: bool,
}

impl SpanContext {
    /// The caller's span, if the request names one in a valid header.
    pub fn of_request(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(TRACEPARENT)?.to_str().ok()?)
    }

    fn parse(header: &str) -> Option<Self> {
        let mut parts = header.split('-');
        let version = hex(parts.next()?, 2)?;
        let trace_id = hex(parts.next()?, 32)?;
        let span_id = u64::try_from(hex(parts.next()?, 16)?).ok()?;
        let flags = hex(parts.next()?, 2)?;

        // A later version may append fields.
        let is_readable = version != 0xff && (version != 0 || parts.next().is_none());
        let is_sampled = flags & SAMPLED_FLAG != 0;
        (is_readable && trace_id != 0 && span_id != 0).then_some(Self { trace_id, span_id, is_sampled })
    }

    pub(crate) fn write(self, headers: &mut HeaderMap) {
        let text = format!("00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.is_sampled));
        headers.insert(TRACEPARENT, HeaderValue::try_from(text).expect("it is ASCII"));
        // A proxied request's may belong to another trace.
        headers.remove("tracestate");
    }
}

fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_lower_hex = text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_lower_hex { u128::from_str_radix(text, 16).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "00-000000000000000000000000000000ab-00000000000000cd-01";

    #[test]
    fn a_context_is_written_as_it_was_read() {
        let context = SpanContext::parse(HEADER).unwrap();
        assert_eq!(context, SpanContext { trace_id: 0xab, span_id: 0xcd, is_sampled: true });

        let mut headers = HeaderMap::new();
        context.write(&mut headers);
        assert_eq!(headers[TRACEPARENT], HEADER);
        assert_eq!(SpanContext::parse(&format!("01{}-more", &HEADER[2..])), Some(context));
    }

    #[test]
    fn a_malformed_header_names_no_span() {
        for (from, to) in [("ab", "00"), ("cd", "00"), ("ab", "AB"), ("ab", "abc"), ("-01", "-01-more"), ("-01", "")] {
            assert_eq!(SpanContext::parse(&HEADER.replace(from, to)), None, "{from} to {to}");
        }
        assert_eq!(SpanContext::parse(&format!("ff{}", &HEADER[2..])), None);
    }
}
