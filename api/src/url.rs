//! Names in the URLs of requests.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'@');

/// Text as one segment of a path, or as the value of a query parameter. The names of roles and bindings may have spaces, `?` and `#`.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    utf8_percent_encode(text, ENCODED).into()
}
