//! Mistakes in an aggregated server's discovery and OpenAPI documents.

/// Why a document is not passed on to clients.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("not an APIResourceList: {0}")]
    ResourceList(#[source] serde_json::Error),
    #[error("the document has no paths")]
    NoPaths,
    #[error("unknown reference {0:?}")]
    UnknownReference(String),
    #[error("{name}: {source}")]
    Schema { name: String, source: SchemaError },
}

/// Why kubectl could not parse a schema.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    #[error("a schema must be an object")]
    NotObject,
    #[error("invalid reference {0}")]
    Reference(serde_json::Value),
    #[error("unknown type {0:?}")]
    UnknownType(String),
}
