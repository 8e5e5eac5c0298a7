//! What becomes of an object between admission and the store: system fields, preparation and validation.

use serde_json::Value;
use xebec_api::{Features, Status, field, meta, name_rules};

use super::descriptor::{ResourceDescriptor, default_status};
use super::strategy::{GenerationRule, StatusRule};
use crate::context::RequestContext;
use crate::limits::NAME_BYTES_MAX;
use crate::metadata::{validate_finalizers, validate_metadata_in, validate_metadata_update};
use crate::patch::{keep_times_if_unchanged, without_managed_fields};
use crate::recorder::Recorder;
use crate::validate;
use crate::warnings::webhook_rules::excluded_rule_warnings;

/// A kind's rules in a cluster with certain features.
#[derive(Clone, Copy)]
pub struct WriteRules<'a> {
    pub(super) descriptor: &'a ResourceDescriptor,
    pub(super) features: Features,
    recorder: Option<&'a Recorder>,
}

impl<'a> WriteRules<'a> {
    /// The rules of this kind under these features.
    pub fn new(descriptor: &'a ResourceDescriptor, features: Features) -> Self {
        Self { descriptor, features, recorder: None }
    }

    /// The same rules, which warn `recorder` of each field that they drop.
    #[must_use]
    pub fn recording(self, recorder: &'a Recorder) -> Self {
        Self { recorder: Some(recorder), ..self }
    }

    /// Fills in absent fields; idempotent.
    pub fn default(self, object: &mut Value) {
        let strategy = &self.descriptor.strategy;
        match strategy.gated_defaults.filter(|gated| self.features.is_on(gated.gate)) {
            Some(gated) => (gated.apply)(object),
            None => self.descriptor.default(object),
        }

        if let Some(later) = strategy.later_default
            && self.features.release.is_at_least(later.since_minor)
        {
            (later.apply)(object);
        }
    }

    /// A stored object with the defaults of this release, which the one that stored it may not have had.
    pub fn defaulted(self, stored: &Value) -> Value {
        let mut object = stored.clone();
        self.default_stored(&mut object);
        object
    }

    /// A custom resource was defaulted when it was read, by the version that it is stored in.
    fn default_stored(self, object: &mut Value) {
        if self.descriptor.custom.is_none() {
            self.default(object);
        }
    }

    /// Fills in all that a new object gets by default, also what waits for admission.
    pub(crate) fn default_admitted(self, object: &mut Value) {
        self.default(object);
        (self.descriptor.strategy.prepare_with_features)(self.features, "", object, None);
    }

    /// Gives an object the form that storing and reading it again would, with its defaults.
    fn canonicalize(self, object: &mut Value) -> Result<(), Status> {
        self.descriptor.canonicalize(object)?;
        self.default(object);
        (self.descriptor.strategy.round_trip)(object);
        Ok(())
    }

    /// Makes a decoded, defaulted and admitted object ready to be stored for the first time (apiserver
    /// `registry/rest.BeforeCreate`). `attempt` numbers the tries at a generated name.
    ///
    /// # Errors
    /// 400 where the namespace contradicts the URL, 422 where validation fails.
    pub fn before_create(
        self,
        object: &mut Value,
        namespace: &str,
        ctx: &RequestContext,
        attempt: u64,
    ) -> Result<(), Status> {
        let descriptor = self.descriptor;
        descriptor.check_namespace(object, namespace)?;
        descriptor.generate_name(object, ctx, attempt);
        meta::set_uid(object, &ctx.uid);

        let created = Value::from(ctx.now_text());
        let metadata = meta::metadata_mut(object);
        metadata.insert("creationTimestamp".into(), created);
        for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "resourceVersion", "selfLink"] {
            metadata.remove(field);
        }

        if descriptor.status == StatusRule::Subresource && !descriptor.strategy.is_created_with_status {
            meta::remove(object, &["status"]);
        }
        if self.generation_rule() != GenerationRule::None && descriptor.strategy.first_generation > 0 {
            meta::set_generation(object, descriptor.strategy.first_generation);
        }

        self.default_admitted(object);
        (descriptor.strategy.prepare_create)(object, ctx);
        let mut errors = self.screen(object, None);
        self.canonicalize(object)?;

        errors.extend(self.errors_of_new(object));
        descriptor.invalid_unless_empty(object, &errors)
    }

    /// Makes a new version of an object ready to be stored (apiserver `registry/rest.BeforeUpdate`). The
    /// preconditions are the caller's ([`super::check_update_preconditions`]).
    ///
    /// # Errors
    /// 400 where names contradict the URL, 422 where validation fails.
    pub fn before_update(self, new: &mut Value, old: &Value, subresource: &str) -> Result<(), Status> {
        let descriptor = self.descriptor;
        descriptor.check_namespace(new, meta::namespace(old))?;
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
            "" => (descriptor.strategy.prepare_update)(new, old),
            "status" => (descriptor.strategy.prepare_status)(new, old),
            _ => {}
        }

        let mut errors = self.screen(new, Some(old));
        if subresource.is_empty() || descriptor.custom.is_none() {
            self.canonicalize(new)?;
        } else {
            default_status(descriptor, new);
        }
        (descriptor.strategy.prepare_with_features)(self.features, subresource, new, Some(old));

        // Binding is the scheduler's report of a fact, not a new desired state.
        if subresource != "binding" {
            self.count_generation(new, old, subresource);
        }
        keep_times_if_unchanged(new, old, stored);

        errors.extend(validate::ratchet(self.metadata_errors(new), || self.metadata_errors(old)));
        errors.extend(validate_metadata_update(new, old));
        errors.extend(self.update_errors(new, old, subresource));
        descriptor.invalid_unless_empty(new, &errors)
    }

    /// What the writer of a valid object should know. `old` is `None` for a create.
    pub fn warnings(self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = (self.descriptor.strategy.warnings)(new, old);
        warnings.extend((self.descriptor.strategy.later_warnings)(self.features.release, new, old));
        warnings.extend(excluded_rule_warnings(&self.descriptor.resource, new, self.features));
        warnings
    }

    /// Drops the fields that are not served, and returns the errors that the canonical form would hide.
    fn screen(self, new: &mut Value, old: Option<&Value>) -> Vec<field::Error> {
        let Some(ty) = self.descriptor.built_in_type() else { return Vec::new() };
        (self.descriptor.strategy.drop_gated)(new, self.features);
        let dropped = validate::drop_unserved(self.features, ty, new, old);
        if let Some(recorder) = self.recorder {
            recorder.warn_all(dropped.warnings);
        }
        [dropped.errors, validate::operation(self.features, "sent", new, &Value::Null)].concat()
    }

    /// What is wrong with a prepared object that is to be created.
    pub(crate) fn errors_of_new(self, object: &Value) -> Vec<field::Error> {
        let content = match &self.descriptor.custom {
            Some(kind) => kind.validate_in(self.features.release, object, None, ""),
            None => [self.object_errors(object), validate::operation(self.features, "create", object, &Value::Null)]
                .concat(),
        };
        [self.metadata_errors(object), content].concat()
    }

    fn metadata_errors(self, object: &Value) -> Vec<field::Error> {
        let descriptor = self.descriptor;
        let name_rule =
            if self.is_on(descriptor.strategy.name_gate) { name_rules::dns_label } else { descriptor.strategy.name };

        let mut errors = validate_metadata_in(self.features.release, object, descriptor.namespaced, name_rule);
        // Upstream has no limit for the names of roles, bindings and Events.
        if errors.is_empty() && meta::name(object).len() > NAME_BYTES_MAX {
            errors.push(field::Error::too_long(&field::Path::new("metadata").child("name"), NAME_BYTES_MAX));
        }
        if descriptor.strategy.qualifies_finalizers {
            errors.extend(validate_finalizers(object));
        }
        errors
    }

    /// What is wrong with an update beyond its metadata.
    fn update_errors(self, new: &Value, old: &Value, subresource: &str) -> Vec<field::Error> {
        let Self { descriptor: ResourceDescriptor { custom, strategy, .. }, features, .. } = self;
        if let Some(kind) = custom {
            return kind.validate_in(features.release, new, Some(old), subresource);
        }

        let errors_of = |new: &Value| match subresource {
            "status" | "approval" if self.asks_strategy() => (strategy.validate_status_update)(new, old),
            "status" | "approval" => validate::status_update_with(features, new, old),
            "" | "scale" if self.asks_strategy() => {
                [self.object_errors(new), (strategy.validate_update)(new, old)].concat()
            }
            "" | "scale" => [self.object_errors(new), validate::update_with(features, new, old)].concat(),
            // It changes nothing else in the spec than the node's name, which the Binding has.
            "binding" => validate::operation(features, subresource, new, old),
            // These subresources exist to change what an update of the object itself may not.
            _ => [self.object_errors(new), validate::operation(features, subresource, new, old)].concat(),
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

    fn object_errors(self, object: &Value) -> Vec<field::Error> {
        let mut errors = if self.asks_strategy() {
            (self.descriptor.strategy.validate)(object)
        } else {
            validate::object_with(self.features, object)
        };
        errors.extend(validate::operation(self.features, "expressions", object, &Value::Null));
        errors
    }

    /// A strategy's functions take no features: they are the rules of the oldest release, or a kind's own.
    fn asks_strategy(self) -> bool {
        self.features == validate::OLDEST || self.descriptor.strategy.has_own_validation
    }

    fn is_on(self, gate: Option<&str>) -> bool {
        gate.is_some_and(|gate| self.features.is_on(gate))
    }

    fn generation_rule(self) -> GenerationRule {
        let is_gated = self.is_on(self.descriptor.strategy.generation_gate);
        if is_gated { GenerationRule::Spec } else { self.descriptor.strategy.generation }
    }

    fn count_generation(self, new: &mut Value, old: &Value, subresource: &str) {
        let strategy = &self.descriptor.strategy;
        let status = self.descriptor.status;
        let counted = strategy.counted_metadata.filter(|_| subresource.is_empty());
        let changed = match self.generation_rule() {
            GenerationRule::None => return,
            _ if counted.is_some_and(|field| counted_entries(new, field) != counted_entries(old, field)) => true,
            GenerationRule::Spec => match strategy.stored_spec.filter(|_| subresource.is_empty()) {
                Some(stored_spec) => stored_spec(new) != stored_spec(old),
                None => new.get("spec") != old.get("spec"),
            },
            GenerationRule::Content => content(new, status) != content(old, status),
        };

        // An object that was stored without a generation counts from where a new one starts.
        let generation = meta::generation(old).max(strategy.first_generation) + i64::from(changed);
        if generation > 0 {
            meta::set_generation(new, generation);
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
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::context::{User, test_context};
    use crate::custom;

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
        let rules = WriteRules::new(&descriptor, validate::OLDEST);
        let mut object = revision();
        rules.before_create(&mut object, "ns", &ctx, 0).expect("valid");
        assert!(meta::name(&object).starts_with("a-") && meta::name(&object).len() == 7);
        assert_eq!(meta::namespace(&object), "ns");
        assert_eq!(meta::uid(&object), ctx.uid);
        assert_eq!(meta::generation(&object), 1);
        assert_eq!(meta::creation_timestamp(&object), Some("2026-11-21T02:00:00Z"));
        assert!(object.get("status").is_none());
        let mut elsewhere = json!({"metadata": {"name": "a", "namespace": "other"}});
        assert_eq!(rules.before_create(&mut elsewhere, "ns", &ctx, 0).expect_err("contradiction").code, 400);
    }

    #[test]
    fn updates_keep_status_and_count_generations() {
        let ctx = test_context(User::default());
        let descriptor = widgets();
        let rules = WriteRules::new(&descriptor, validate::OLDEST);
        let mut old = revision();
        rules.before_create(&mut old, "ns", &ctx, 0).expect("valid");
        old["status"] = json!({"y": 2});
        let mut new = old.clone();
        new["spec"]["x"] = json!(2);
        new["status"] = json!({"y": 3});
        meta::remove(&mut new, &["metadata", "uid"]);
        rules.before_update(&mut new, &old, "").expect("valid");
        assert_eq!((meta::generation(&new), &new["status"], meta::uid(&new)), (2, &json!({"y": 2}), meta::uid(&old)));

        let mut status = old.clone();
        status["spec"]["x"] = json!(9);
        status["status"] = json!({"y": 4});
        rules.before_update(&mut status, &old, "status").expect("valid");
        assert_eq!(
            (meta::generation(&status), &status["status"], &status["spec"]),
            (1, &json!({"y": 4}), &json!({"x": 1}))
        );

        let mut same = old.clone();
        rules.before_update(&mut same, &old, "").expect("valid");
        assert!(ResourceDescriptor::is_unchanged(&same, &old));

        let mut renamed = old.clone();
        meta::set_uid(&mut renamed, "other");
        assert_eq!(rules.before_update(&mut renamed, &old, "").expect_err("another object").code, 422);
    }
}
