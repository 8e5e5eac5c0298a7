//! How claims and volumes name their StorageClass, and how one is marked as the default.

use std::cmp::Reverse;

use serde_json::Value;
use xebec_api::meta;

const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// The annotations that mark a StorageClass as the default.
pub(crate) const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// The name of the class that has one of the annotations `marks`: of several the newest, then the first by name.
pub(crate) fn effective_default<'a>(classes: impl Iterator<Item = &'a Value>, marks: &[&str]) -> Option<&'a str> {
    let marked = classes.filter(|class| marks.iter().any(|key| meta::annotation(class, key) == Some("true")));
    marked.min_by_key(|&class| (Reverse(meta::creation_timestamp(class)), meta::name(class))).map(meta::name)
}

/// The storage class of a claim or volume. The deprecated annotation counts before the field.
pub(crate) fn storage_class_of(claim: &Value) -> Option<&str> {
    meta::annotation(claim, CLASS_ANNOTATION).or(claim["spec"]["storageClassName"].as_str())
}
