//! Caches of resources that are known only from discovery.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Client, Resource, core::DynamicResourceScope};
use serde::Deserialize;

use super::{Cache, CacheBuilder};
use crate::list_watch::Format;

/// The metadata of an object of any kind.
#[derive(Clone, Debug, Deserialize)]
pub struct Metadata {
    metadata: ObjectMeta,
}

impl Cache<Metadata> {
    /// A cache of the metadata of the collection at `path`, such as `/apis/example.com/v1/widgets`.
    pub fn metadata_at(client: Client, path: String) -> CacheBuilder<Metadata> {
        CacheBuilder::at(client, path, Format::Metadata)
    }
}

impl Resource for Metadata {
    type DynamicType = ();
    type Scope = DynamicResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "PartialObjectMetadata".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        "meta.k8s.io".into()
    }

    fn version((): &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
