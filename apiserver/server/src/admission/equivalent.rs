//! Other versions of a request's resource, for `matchPolicy: Equivalent`.

use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::request::ResourceRequest;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::{GroupVersionKind, GroupVersionResource, Status, codec, meta};
use xebec_apiserver_core::admission::Target;
use xebec_apiserver_core::custom::kind::DecodeError;
use xebec_apiserver_core::limits;
use xebec_apiserver_core::registry::write::WriteRules;

/// A resource, and the kind that its subresource (or the resource itself) is exchanged as.
pub fn target_of(served: &ServedResource, subresource: &str) -> Target {
    let api = &served.api;
    let kind = match api.subresource(subresource).map(|subresource| &subresource.kind) {
        Some((group, version, kind)) => GroupVersionKind::new(group, version, kind),
        None => served.descriptor.gvk.clone(),
    };
    Target { resource: GroupVersionResource::new(&api.group, &api.version, &api.plural), kind }
}

/// The other groups and versions that serve the request's objects and have its subresource.
pub struct Equivalents<'a> {
    request: &'a ResourceRequest,
    served: Vec<Arc<ServedResource>>,
    /// Their targets, in the same order.
    pub targets: Vec<Target>,
}

impl<'a> Equivalents<'a> {
    /// Finds the equivalents of a request's resource.
    pub fn of(request: &'a ResourceRequest) -> Self {
        let objects = &request.objects;
        let own = &request.served;
        let subresource = request.info.subresource.as_str();
        let crds = objects.crd_registry();
        let is_equivalent = |other: &&Arc<ServedResource>| {
            own.is_stored()
                && other.storage_path == own.storage_path
                && other.descriptor.gvk != own.descriptor.gvk
                && (subresource.is_empty() || other.api.subresource(subresource).is_some())
        };

        let served: Vec<_> = objects.registry.all().chain(crds.all()).filter(is_equivalent).cloned().collect();
        let targets = served.iter().map(|other| target_of(other, subresource)).collect();
        Self { request, served, targets }
    }

    /// An object of the request's version in the version of `target`; `Null` stays.
    pub async fn convert_to(&self, target: &Target, object: &Value) -> Result<Value, Status> {
        convert(&self.request.objects, &self.request.served, self.resource(target), object.clone()).await
    }

    /// What a mutation made of an object in the version of `target`: decoded, defaulted, and in the request's version.
    ///
    /// # Errors
    /// 500 if it is no object of its kind, which is the mutator's fault.
    pub async fn convert_back(&self, target: &Target, mutated: &Value) -> Result<Value, Status> {
        limits::check_object(mutated, None)?;

        let served = self.resource(target);
        let is_own_kind = target.kind == served.descriptor.gvk;
        let decoded = if is_own_kind {
            served.descriptor.decode_object(mutated.clone())
        } else {
            codec::decode_value(&target.kind, mutated).map_err(DecodeError::Codec)
        };
        let mut object = decoded.map_err(|error| Status::internal_error(&error.to_string()))?.value;

        meta::set_gvk(&mut object, &target.kind);
        if is_own_kind {
            WriteRules::new(&served.descriptor, self.request.objects.registry.features()).default(&mut object);
        }
        convert(&self.request.objects, served, &self.request.served, object).await
    }

    /// The resource that serves `target`.
    pub fn resource(&self, target: &Target) -> &ServedResource {
        let position = self.targets.iter().position(|other| other == target);
        position.map_or(&self.request.served, |position| &self.served[position])
    }
}

/// Converts by the CRD's webhook, or through the storage version. A subresource's own kind, such as Scale, is the same in all versions.
async fn convert(
    objects: &Objects,
    from: &ServedResource,
    to: &ServedResource,
    object: Value,
) -> Result<Value, Status> {
    let source = &from.descriptor.gvk;
    let destination = &to.descriptor.gvk;
    if source == destination || meta::gvk(&object).ok().as_ref() != Some(source) {
        return Ok(object);
    }

    if from.conversion_webhook().is_some() {
        return Ok(to.typed(objects.convert(from, object, destination).await?));
    }
    Ok(to.typed(from.in_storage_version(object)))
}
