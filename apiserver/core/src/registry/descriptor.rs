//! One kind of object: its names and its rules.

use std::sync::Arc;

use serde_json::Value;
use xebec_api::codec::{self, Decoded};
use xebec_api::schema::{Type, built_in_schema};
use xebec_api::{GroupKind, GroupResource, GroupVersionKind, Status, field, meta};

use super::strategies::{CUSTOM_STRATEGY, strategy_of};
use super::strategy::{StatusRule, Strategy};
use crate::context::RequestContext;
use crate::custom::kind::DecodeError;
use crate::table::Printer;
use crate::{custom, defaults, subresource};

/// What the registry knows of a kind.
#[derive(Clone)]
pub struct ResourceDescriptor {
    /// Group, version and kind of the objects.
    pub gvk: GroupVersionKind,
    /// Group and lower-case plural, for messages.
    pub resource: GroupResource,
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// What becomes of `status`.
    pub status: StatusRule,
    /// The kind's own rules.
    pub strategy: Strategy,
    /// A custom resource's rules, from its CRD.
    pub custom: Option<Arc<custom::Kind>>,
}

impl ResourceDescriptor {
    /// A kind with the built-in rules of its group and kind.
    pub fn new(gvk: GroupVersionKind, plural: &str, namespaced: bool, status: StatusRule) -> Self {
        let strategy = *strategy_of(&gvk);
        let resource = GroupResource::new(&*gvk.group, plural);
        Self { resource, gvk, namespaced, status, strategy, custom: None }
    }

    /// A custom resource: its schema has its rules.
    pub fn custom(kind: Arc<custom::Kind>) -> Self {
        let status = if kind.has_status { StatusRule::Subresource } else { StatusRule::Plain };
        let descriptor = Self::new(kind.gvk.clone(), &kind.plural, kind.namespaced, status);
        Self { strategy: CUSTOM_STRATEGY, custom: Some(kind), ..descriptor }
    }

    /// Fills in absent fields; idempotent.
    pub fn default(&self, object: &mut Value) {
        match &self.custom {
            Some(kind) => kind.default(object),
            None => (self.strategy.default)(object),
        }
    }

    /// Brings what a client sent, or a patch made, into the form of the kind, with what strict validation rejects.
    ///
    /// # Errors
    /// Go's words for a value of the wrong type.
    pub fn decode_object(&self, value: Value) -> Result<Decoded, DecodeError> {
        match &self.custom {
            Some(kind) => kind.decode_object(value).map(|(value, strict)| Decoded { value, strict }),
            None => Ok(codec::decode_owned(&self.gvk, value)?),
        }
    }

    /// The table printer of its objects.
    pub fn printer(&self) -> Printer<'_> {
        match &self.custom {
            Some(kind) => Printer::Custom(&kind.columns),
            None => Printer::BuiltIn(&self.gvk.group, &self.gvk.kind),
        }
    }

    /// The Scale of an object; `None`: it does not scale.
    pub fn scale_of(&self, object: &Value) -> Option<Value> {
        match &self.custom {
            Some(kind) => Some(subresource::scale(object, kind.scale_of(object)?)),
            None => subresource::scale_of(object),
        }
    }

    /// Where an object has its wanted replicas.
    pub fn replicas_path(&self) -> Vec<&str> {
        let custom = self.custom.as_ref().and_then(|kind| kind.scale.as_ref());
        custom.map_or_else(|| vec!["spec", "replicas"], |scale| custom::steps(&scale.spec))
    }

    /// Brings an object into canonical form, which is what storing and reading it again would give:
    /// `0.5` is `500m`, and an empty optional field is absent. Comparisons and responses use this form.
    pub(super) fn canonicalize(&self, object: &mut Value) -> Result<(), Status> {
        if let Some(ty) = self.built_in_type() {
            let managed_fields = meta::remove(object, &["metadata", "managedFields"]);
            codec::canonicalize(&self.gvk, object).map_err(|error| Status::bad_request(error.to_string()))?;
            defaults::round_resource_lists(ty, object);
            if let Some(entries) = managed_fields.filter(|entries| entries.get(0).is_some()) {
                meta::set(object, &["metadata", "managedFields"], entries);
            }
        }
        Ok(())
    }

    pub(crate) fn built_in_type(&self) -> Option<&'static Type> {
        if self.custom.is_some() { None } else { built_in_schema().kind(&self.gvk) }
    }

    /// Whether this is the built-in kind of this group and name.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.custom.is_none() && self.gvk.group == group && self.gvk.kind == kind
    }

    /// A stored object with today's defaults, which the release that stored it may not have had.
    pub fn defaulted(&self, stored: &Value) -> Value {
        let mut object = stored.clone();
        // A custom resource was defaulted when it was read, by the version that it is stored in.
        if self.custom.is_none() {
            self.default(&mut object);
        }
        object
    }

    /// Whether an update changed nothing: then nothing is stored and the object keeps its resourceVersion.
    pub fn is_unchanged(new: &Value, old: &Value) -> bool {
        new == old
    }

    /// 422 with these errors, if there are any.
    pub fn invalid_unless_empty(&self, object: &Value, errors: &[field::Error]) -> Result<(), Status> {
        if errors.is_empty() {
            return Ok(());
        }
        let group = self.strategy.error_group.unwrap_or(&self.gvk.group);
        let kind = GroupKind::new(group, &*self.gvk.kind);
        Err(Status::invalid(&kind, meta::name(object), errors))
    }

    /// Gives an object the namespace of its URL, or none if its resource is cluster-scoped.
    ///
    /// # Errors
    /// 400 if it names another namespace.
    pub fn check_namespace(&self, object: &mut Value, namespace: &str) -> Result<(), Status> {
        if !self.namespaced {
            meta::metadata_mut(object).remove("namespace");
            return Ok(());
        }

        let own = meta::namespace(object);
        if !own.is_empty() && own != namespace {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }

        let namespace = namespace.to_owned();
        meta::set_namespace(object, &namespace);
        Ok(())
    }

    /// `generateName` plus five characters, the prefix cut so that the name has at most 63 (apiserver
    /// `storage/names/generate.go`).
    pub(super) fn generate_name(&self, object: &mut Value, ctx: &RequestContext, attempt: u64) {
        const PREFIX_BYTES_MAX: usize = 58;
        let prefix = meta::generate_name(object);
        if !meta::name(object).is_empty() || prefix.is_empty() {
            return;
        }
        let end = (0..=prefix.len().min(PREFIX_BYTES_MAX)).rev().find(|i| prefix.is_char_boundary(*i)).unwrap_or(0);
        let name = format!("{}{}", &prefix[..end], ctx.suffix(attempt));
        meta::set_name(object, &name);
    }
}

/// Fills in the absent fields of an object whose status is written. Pods and Nodes, whose status is written all the
/// time, and custom resources get only those of the status.
pub fn default_status(descriptor: &ResourceDescriptor, object: &mut Value) {
    match (&descriptor.custom, descriptor.strategy.default_status) {
        (Some(kind), _) if kind.has_status => kind.default_status(object),
        (Some(_), _) => {}
        (None, Some(default_status)) => default_status(object),
        (None, None) => {
            descriptor.default(object);
            (descriptor.strategy.round_trip)(object);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn descriptor(kind: &str, plural: &str) -> ResourceDescriptor {
        ResourceDescriptor::new(GroupVersionKind::new("apps", "v1", kind), plural, true, StatusRule::Subresource)
    }

    #[test]
    fn built_in_rows_find_their_strategy() {
        let mut deployment = json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}}});
        descriptor("Deployment", "deployments").default(&mut deployment);
        assert_eq!(deployment["spec"]["replicas"], json!(1));
    }
}
