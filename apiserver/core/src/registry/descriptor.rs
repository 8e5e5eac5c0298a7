//! One kind of object: its names and its rules, and the generic life of its objects.

use std::sync::Arc;

use serde_json::Value;
use xebec_api::codec::{self, Decoded};
use xebec_api::schema::{Type, built_in_schema};
use xebec_api::{GroupKind, GroupResource, GroupVersionKind, Status, field, meta};

use super::hooks::hooks;
use super::strategies::strategy_of;
use super::strategy::{GenerationRule, StatusRule, Strategy};
use crate::context::RequestContext;
use crate::metadata::{validate_finalizers, validate_metadata, validate_metadata_update};
use crate::patch::{keep_times_if_unchanged, without_managed_fields};
use crate::table::Printer;
use crate::{custom, defaults, subresource, validate};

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
    pub strategy: &'static Strategy,
    /// A custom resource's rules, from its CRD.
    pub custom: Option<Arc<custom::Kind>>,
}

impl ResourceDescriptor {
    /// A kind with the built-in rules of its group and kind.
    pub fn new(gvk: GroupVersionKind, plural: &str, namespaced: bool, status: StatusRule) -> Self {
        let strategy = strategy_of(&gvk.group, &gvk.kind);
        let resource = GroupResource::new(&*gvk.group, plural);
        Self { resource, gvk, namespaced, status, strategy, custom: None }
    }

    /// A custom resource: its schema replaces a strategy.
    pub fn custom(kind: Arc<custom::Kind>) -> Self {
        const CUSTOM: Strategy = Strategy {
            generation: GenerationRule::Content,
            unconditional_update: false,
            warnings: custom::warnings::of_object,
            ..Strategy::DEFAULT
        };
        let status = if kind.has_status { StatusRule::Subresource } else { StatusRule::Plain };
        let descriptor = Self::new(kind.gvk.clone(), &kind.plural, kind.namespaced, status);
        Self { strategy: &CUSTOM, custom: Some(kind), ..descriptor }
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
    pub fn decode(&self, value: &Value) -> Result<Decoded, String> {
        match &self.custom {
            Some(kind) => kind.decode(value.clone()).map(|(value, strict)| Decoded { value, strict }),
            None => codec::decode_value(&self.gvk, value).map_err(|error| error.to_string()),
        }
    }

    /// [`Self::decode`] without a copy of the value.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn decode_owned(&self, value: Value) -> Result<Decoded, String> {
        match &self.custom {
            Some(kind) => kind.decode(value).map(|(value, strict)| Decoded { value, strict }),
            None => codec::decode_owned(&self.gvk, value).map_err(|error| error.to_string()),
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

    fn validate_metadata(&self, object: &Value, name_rule: fn(&str) -> Vec<String>) -> Vec<field::Error> {
        let mut errors = validate_metadata(object, self.namespaced, name_rule);
        if hooks(self).qualifies_finalizers {
            errors.extend(validate_finalizers(object));
        }
        errors
    }

    /// What is wrong with an object beyond its metadata.
    fn validate(&self, new: &Value, old: Option<&Value>, subresource: &str) -> Vec<field::Error> {
        if let Some(kind) = &self.custom {
            return kind.validate(new, old, subresource);
        }
        let Some(old) = old else {
            return [(self.strategy.validate)(new), validate::operation("create", new, &Value::Null)].concat();
        };
        let errors_of = |new: &Value| match subresource {
            "status" | "approval" => (self.strategy.validate_status_update)(new, old),
            "" | "scale" => [(self.strategy.validate)(new), (self.strategy.validate_update)(new, old)].concat(),
            // It changes nothing else in the spec than the node's name, which the Binding has.
            "binding" => validate::operation(subresource, new, old),
            // These subresources exist to change what an update of the object itself may not.
            _ => [(self.strategy.validate)(new), validate::operation(subresource, new, old)].concat(),
        };
        let errors = validate::ratchet(errors_of(new), || errors_of(old));

        // However many errors a stored object has, its finalizers stay removable.
        let keeps_content = || {
            new["metadata"]["generateName"] == old["metadata"]["generateName"]
                && content(new, StatusRule::Plain) == content(old, StatusRule::Plain)
        };
        if !errors.is_empty() && meta::annotations(new) == meta::annotations(old) && keeps_content() {
            Vec::new()
        } else {
            errors
        }
    }

    /// Brings an object into canonical form, which is what storing and reading it again would give, with its defaults:
    /// `0.5` is `500m`, and an empty optional field is absent. Comparisons and responses use this form.
    fn canonicalize(&self, object: &mut Value) -> Result<(), Status> {
        if let Some(ty) = self.built_in_type() {
            let managed_fields = meta::remove(object, &["metadata", "managedFields"]);
            codec::canonicalize(&self.gvk, object).map_err(|error| Status::bad_request(error.to_string()))?;
            defaults::round_resource_lists(ty, object);
            if let Some(entries) = managed_fields.filter(|entries| entries.get(0).is_some()) {
                meta::set(object, &["metadata", "managedFields"], entries);
            }
        }

        self.default(object);
        (hooks(self).round_trip)(object);
        Ok(())
    }

    fn built_in_type(&self) -> Option<&'static Type> {
        if self.custom.is_some() { None } else { built_in_schema().kind(&self.gvk) }
    }

    /// Whether this is the built-in kind of this group and name.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.custom.is_none() && self.gvk.group == group && self.gvk.kind == kind
    }

    /// Drops disabled fields, and returns the errors that the canonical form would hide.
    fn screen(&self, new: &mut Value, old: Option<&Value>) -> Vec<field::Error> {
        let Some(ty) = self.built_in_type() else { return Vec::new() };
        validate::drop_disabled(ty, new, old);
        validate::operation("sent", new, &Value::Null)
    }

    /// A stored object with today's defaults, which the release that stored it may not have had.
    pub fn defaulted(&self, stored: &Value) -> Value {
        let mut object = stored.clone();
        self.default_stored(&mut object);
        object
    }

    /// A custom resource was defaulted when it was read, by the version that it is stored in.
    fn default_stored(&self, object: &mut Value) {
        if self.custom.is_none() {
            self.default(object);
        }
    }

    /// Makes a decoded, defaulted and admitted object ready to be stored for the first time (apiserver
    /// `registry/rest.BeforeCreate`). `attempt` numbers the tries at a generated name.
    ///
    /// # Errors
    /// 400 where the namespace contradicts the URL, 422 where validation fails.
    pub fn before_create(
        &self,
        object: &mut Value,
        namespace: &str,
        ctx: &RequestContext,
        attempt: u64,
    ) -> Result<(), Status> {
        self.check_namespace(object, namespace)?;
        self.generate_name(object, ctx, attempt);

        meta::set_uid(object, &ctx.uid);
        let created = Value::from(ctx.now_text());
        let metadata = meta::metadata_mut(object);
        metadata.insert("creationTimestamp".into(), created);
        for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "resourceVersion", "selfLink"] {
            metadata.remove(field);
        }

        if self.status == StatusRule::Subresource && !hooks(self).is_created_with_status {
            meta::remove(object, &["status"]);
        }
        if self.strategy.generation != GenerationRule::None && hooks(self).first_generation > 0 {
            meta::set_generation(object, hooks(self).first_generation);
        }

        self.default(object);
        (self.strategy.prepare_create)(object, ctx);

        let mut errors = self.screen(object, None);
        self.canonicalize(object)?;
        errors.extend(self.validate_metadata(object, self.strategy.name));
        errors.extend(self.validate(object, None, ""));
        self.invalid_unless_empty(object, &errors)
    }

    /// Makes a new version of an object ready to be stored (apiserver `registry/rest.BeforeUpdate`). The
    /// preconditions are the caller's ([`super::check_update_preconditions`]).
    ///
    /// # Errors
    /// 400 where names contradict the URL, 422 where validation fails.
    pub fn before_update(&self, new: &mut Value, old: &Value, subresource: &str) -> Result<(), Status> {
        self.check_namespace(new, meta::namespace(old))?;
        if meta::name(new) != meta::name(old) {
            let message = format!(
                "the name of the object ({}) does not match the name on the URL ({})",
                meta::name(new),
                meta::name(old)
            );
            return Err(Status::bad_request(message));
        }

        let stored = old;
        let mut old = without_managed_fields(old);
        self.default_stored(&mut old);
        let old = &old;

        *new = self.confine(subresource, new.take(), old);
        keep_system_metadata(new, old);
        match subresource {
            "" => (self.strategy.prepare_update)(new, old),
            "status" => (hooks(self).prepare_status)(new, old),
            _ => {}
        }

        let mut errors = self.screen(new, Some(old));
        match subresource {
            "" => self.canonicalize(new)?,
            _ if self.custom.is_none() => self.canonicalize(new)?,
            _ => default_status(self, new),
        }

        // Binding is the scheduler's report of a fact, not a new desired state.
        if subresource != "binding" {
            self.count_generation(new, old, subresource);
        }
        keep_times_if_unchanged(new, old, stored);

        let metadata_errors = |object: &Value| self.validate_metadata(object, self.strategy.name);
        errors.extend(validate::ratchet(metadata_errors(new), || metadata_errors(old)));
        errors.extend(validate_metadata_update(new, old));
        errors.extend(self.validate(new, Some(old), subresource));
        self.invalid_unless_empty(new, &errors)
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
        let group = hooks(self).error_group.unwrap_or(&self.gvk.group);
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
    fn generate_name(&self, object: &mut Value, ctx: &RequestContext, attempt: u64) {
        const PREFIX_BYTES_MAX: usize = 58;
        let prefix = meta::generate_name(object);
        if !meta::name(object).is_empty() || prefix.is_empty() {
            return;
        }
        let end = (0..=prefix.len().min(PREFIX_BYTES_MAX)).rev().find(|i| prefix.is_char_boundary(*i)).unwrap_or(0);
        let name = format!("{}{}", &prefix[..end], ctx.suffix(attempt));
        meta::set_name(object, &name);
    }

    fn count_generation(&self, new: &mut Value, old: &Value, subresource: &str) {
        let counted = hooks(self).counted_metadata.filter(|_| subresource.is_empty());
        let changed = match self.strategy.generation {
            GenerationRule::None => return,
            _ if counted.is_some_and(|field| counted_entries(new, field) != counted_entries(old, field)) => true,
            GenerationRule::Spec => new.get("spec") != old.get("spec"),
            GenerationRule::Content => content(new, self.status) != content(old, self.status),
        };

        // An object that was stored without a generation counts from where a new one starts.
        let generation = meta::generation(old).max(hooks(self).first_generation) + i64::from(changed);
        if generation > 0 {
            meta::set_generation(new, generation);
        }
    }
}

/// Fills in the absent fields of an object whose status is written. Pods and Nodes, whose status is written all the
/// time, and custom resources get only those of the status.
pub fn default_status(descriptor: &ResourceDescriptor, object: &mut Value) {
    match (&descriptor.custom, hooks(descriptor).default_status) {
        (Some(kind), _) if kind.has_status => kind.default_status(object),
        (Some(_), _) => {}
        (None, Some(default_status)) => default_status(object),
        (None, None) => {
            descriptor.default(object);
            (hooks(descriptor).round_trip)(object);
        }
    }
}

/// The labels or annotations that make a new generation. The revision is the Deployment controller's own record.
fn counted_entries<'a>(object: &'a Value, field: &str) -> Vec<(&'a String, &'a Value)> {
    let entries = object["metadata"][field].as_object().into_iter().flatten();
    entries.filter(|(key, _)| *key != "deployment.kubernetes.io/revision").collect()
}

/// What a new generation is made of; a status without a way of its own is a field like any other.
fn content(object: &Value, status: StatusRule) -> Vec<(&String, &Value)> {
    const APART: [&str; 3] = ["metadata", "apiVersion", "kind"];
    let counts = |key: &str| !APART.contains(&key) && (key != "status" || status == StatusRule::Plain);
    object.as_object().into_iter().flatten().filter(|(key, _)| counts(key)).collect()
}

/// What a client may leave out: it is filled in from the stored object. What it may not change is checked later.
fn keep_system_metadata(new: &mut Value, old: &Value) {
    let kept = |field: &str| meta::get(old, &["metadata", field]).cloned();
    let metadata = meta::metadata_mut(new);
    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let absent = metadata.get(field).is_none_or(|v| v.is_null() || v.as_str() == Some(""));
        // A client's timestamps never replace stored ones.
        if (absent || field.ends_with("Timestamp"))
            && let Some(value) = kept(field)
        {
            metadata.insert(field.into(), value);
        }
    }

    metadata.remove("selfLink");
    metadata.remove("generation");
    if let Some(value) = kept("generation") {
        metadata.insert("generation".into(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{User, test_context};
    use serde_json::json;

    fn descriptor(kind: &str, plural: &str) -> ResourceDescriptor {
        ResourceDescriptor::new(GroupVersionKind::new("apps", "v1", kind), plural, true, StatusRule::Subresource)
    }

    /// A custom kind with a status and without a schema.
    fn widgets() -> ResourceDescriptor {
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
        let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}}});
        let definition = json!({"spec": {"group": "e.com", "scope": "Namespaced", "names": names, "versions": [version]},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
        ResourceDescriptor::custom(Arc::clone(&custom::Definition::parse(&definition).kinds[0]))
    }

    fn revision() -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Widget", "metadata": {"generateName": "a-"}, "spec": {"x": 1}, "status": {"y": 1}})
    }

    #[test]
    fn creation_fills_system_fields_and_wipes_status() {
        let ctx = test_context(User::default());
        let descriptor = widgets();
        let mut object = revision();
        descriptor.before_create(&mut object, "ns", &ctx, 0).expect("valid");
        assert!(meta::name(&object).starts_with("a-") && meta::name(&object).len() == 7);
        assert_eq!(meta::namespace(&object), "ns");
        assert_eq!(meta::uid(&object), ctx.uid);
        assert_eq!(meta::generation(&object), 1);
        assert_eq!(meta::creation_timestamp(&object), Some("2026-11-21T02:00:00Z"));
        assert!(object.get("status").is_none());
        let mut elsewhere = json!({"metadata": {"name": "a", "namespace": "other"}});
        assert_eq!(descriptor.before_create(&mut elsewhere, "ns", &ctx, 0).expect_err("contradiction").code, 400);
    }

    #[test]
    fn updates_keep_status_and_count_generations() {
        let ctx = test_context(User::default());
        let descriptor = widgets();
        let mut old = revision();
        descriptor.before_create(&mut old, "ns", &ctx, 0).expect("valid");
        old["status"] = json!({"y": 2});
        let mut new = old.clone();
        new["spec"]["x"] = json!(2);
        new["status"] = json!({"y": 3});
        meta::remove(&mut new, &["metadata", "uid"]);
        descriptor.before_update(&mut new, &old, "").expect("valid");
        assert_eq!((meta::generation(&new), &new["status"], meta::uid(&new)), (2, &json!({"y": 2}), meta::uid(&old)));

        let mut status = old.clone();
        status["spec"]["x"] = json!(9);
        status["status"] = json!({"y": 4});
        descriptor.before_update(&mut status, &old, "status").expect("valid");
        assert_eq!(
            (meta::generation(&status), &status["status"], &status["spec"]),
            (1, &json!({"y": 4}), &json!({"x": 1}))
        );

        let mut same = old.clone();
        descriptor.before_update(&mut same, &old, "").expect("valid");
        assert!(ResourceDescriptor::is_unchanged(&same, &old));

        let mut renamed = old.clone();
        meta::set_uid(&mut renamed, "other");
        assert_eq!(descriptor.before_update(&mut renamed, &old, "").expect_err("another object").code, 422);
    }

    #[test]
    fn built_in_rows_find_their_strategy() {
        let mut deployment = json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}}});
        descriptor("Deployment", "deployments").default(&mut deployment);
        assert_eq!(deployment["spec"]["replicas"], json!(1));
    }
}
