//! Failures of a conversion webhook, in upstream's words.

use xebec_api::field;

/// Why objects were not converted.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ConversionError {
    #[error("no supported conversion review versions")]
    NoCommonVersion,
    #[error("conversion webhook for {api_version}, Kind={kind} {source}")]
    Call { api_version: String, kind: String, source: CallError },
}

/// How a call failed, or its response breaks the protocol.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum CallError {
    #[error("failed: {0}")]
    Failed(String),
    #[error("failed: response.result.status was '{0}', not 'Success'")]
    Status(String),
    #[error("failed: expected webhook response of {expected}, got {got}")]
    Kind { expected: String, got: String },
    #[error("failed: no response provided")]
    NoResponse,
    #[error("failed: expected response.uid={expected:?}, got {got:?}")]
    Uid { expected: String, got: String },
    #[error("returned {got} objects, expected {expected}")]
    Count { expected: usize, got: usize },
    #[error("returned invalid object at index {index}: {source}")]
    Object { index: usize, source: ObjectError },
    #[error("returned invalid metadata in object at index {index}: {source}")]
    Metadata { index: usize, source: ObjectError },
}

/// What is wrong with one converted object.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ObjectError {
    #[error("invalid groupVersion (expected {expected}, received {received})")]
    GroupVersion { expected: String, received: String },
    #[error("invalid kind (expected {expected}, received {received})")]
    Kind { expected: String, received: String },
    #[error("must have the same {what}: {was} != {is}")]
    Identity { what: &'static str, was: String, is: String },
    #[error("missing metadata in converted object")]
    NoMetadata,
    #[error("metadata.{field} must be an object in converted object")]
    NotMap { field: &'static str },
    #[error("metadata.{field}[{key}] must be a string in converted object")]
    NotString { field: &'static str, key: String },
    #[error("{}", field::aggregate(.0))]
    Fields(Vec<field::Error>),
    #[error("{0}")]
    Limit(String),
}
