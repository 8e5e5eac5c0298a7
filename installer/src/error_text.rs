//! Errors as part of a sentence.

/// An error and its causes on one line, without what they repeat of each other.
pub fn one_line(error: &anyhow::Error) -> String {
    xebec_client::error_text::with_causes(error.as_ref()).split_whitespace().collect::<Vec<_>>().join(" ")
}
