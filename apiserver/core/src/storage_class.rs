//! How claims and volumes name their StorageClass, and how one is marked as the default.

use serde_json::Value;
use xebec_api::meta;

const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// The annotations that mark a StorageClass as the default.
pub(crate) const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// The storage class of a claim or volume. The deprecated annotation counts before the field.
pub(crate) fn storage_class_of(claim: &Value) -> Option<&str> {
    meta::annotation(claim, CLASS_ANNOTATION).or(claim["spec"]["storageClassName"].as_str())
}
