//! YAML to JSON values, as Kubernetes and etcd read it (`sigs.k8s.io/yaml` on go-yaml v2).
//!
//! That dialect is YAML 1.1: `0644` is octal, `on` is a boolean, `<<` merges, and only the first document counts. The
//! syntax is parsed by a library; this crate resolves scalars and aliases, within limits.

#![forbid(unsafe_code)]

mod builder;
mod configuration;
mod encoding;
mod files;
mod indentation;
mod leniency;
mod scalar;
#[cfg(test)]
mod tests;

pub use configuration::{Configuration, FieldError, decode, drop_null_fields};
pub use files::{documents, is_blank, text};
pub use indentation::is_indentable;
use serde_json::Value;

/// Deepest nesting of maps and lists, aliases expanded.
pub const DEPTH_MAX: usize = 128;
/// Memory that the copies made for anchors and aliases may take in one document, in bytes.
pub const ALIAS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maps with entries in one document, aliases not expanded. A map of a few bytes takes hundreds in memory.
pub const MAPS_MAX: usize = 65_536;
/// Values in one document, aliases not expanded.
pub const VALUES_MAX: usize = 500_000;

/// The first document of a YAML stream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Document {
    /// Its content; null for an empty stream.
    pub value: Value,
    /// Keys that occur twice in a map, in go-yaml's words. The last value counts.
    pub duplicate_keys: Vec<String>,
}

/// Why a document cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are neither UTF-8 nor UTF-16 with a byte order mark.
    #[error("yaml: invalid UTF-8 or UTF-16")]
    Encoding,
    /// A syntax error, or a value that JSON cannot hold.
    #[error("yaml: line {line}: {message}")]
    Invalid {
        /// Where, counted from 1.
        line: usize,
        /// What is wrong.
        message: String,
    },
    /// More than [`MAPS_MAX`] maps or [`VALUES_MAX`] values.
    #[error("yaml: exceeded the limit of {MAPS_MAX} maps or {VALUES_MAX} values")]
    TooLarge,
    /// Nested deeper than [`DEPTH_MAX`].
    #[error("yaml: exceeded the nesting depth limit of {DEPTH_MAX} levels")]
    TooDeep,
    /// Aliases expand beyond [`ALIAS_BYTES_MAX`].
    #[error("yaml: document contains excessive aliasing: the limit is {ALIAS_BYTES_MAX} expanded bytes")]
    ExcessiveAliasing,
}

/// Reads the first document of `bytes`; what follows it is not parsed.
///
/// # Errors
/// Returns an error for invalid YAML, for values without a JSON form, and past either limit.
pub fn read(bytes: &[u8]) -> Result<Document, Error> {
    let text = encoding::decode(bytes)?;
    let result = builder::first_document(&text);

    if matches!(result, Err(Error::Invalid { .. }))
        && let Some(repaired) = leniency::add_missing_spaces(&text)
    {
        return builder::first_document(&repaired);
    }
    result
}
