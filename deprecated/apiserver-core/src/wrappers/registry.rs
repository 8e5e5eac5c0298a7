//! The released [`Strategy`], which has a part of a kind's rules, and the items that name it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use live::custom::{self, Kind};
use live::patch::apply::{Target, versions::Version};
use live::registry::deletion::Deletion;
use live::registry::write::WriteRules;
use live::registry::{CUSTOM_STRATEGY, GenerationRule, StatusRule};
use live::request::DeleteOptions;
use live::table::Printer;
use live::validate::OLDEST;
use live::{ReleasedDescriptor, RequestContext};
use serde_json::Value;
use xebec_api::codec::Decoded;
use xebec_api::{GroupResource, GroupVersionKind, Status, field};

/// A kind's own rules. [`Strategy::DEFAULT`] suits kinds without any.
#[derive(Clone, Copy)]
pub struct Strategy {
    /// Fills in absent fields; called often, must be idempotent.
    pub default: fn(&mut Value),
    /// Sets what only the server may set at creation. System metadata is already there.
    pub prepare_create: fn(&mut Value, &RequestContext),
    /// Restores what an update may not touch. Arguments: new, old.
    pub prepare_update: fn(&mut Value, &Value),
    /// Everything about a new object but metadata.
    pub validate: fn(&Value) -> Vec<field::Error>,
    /// What may not change; `validate` runs as well. Arguments: new, old.
    pub validate_update: fn(&Value, &Value) -> Vec<field::Error>,
    /// What may not change by way of `status`. Arguments: new, old.
    pub validate_status_update: fn(&Value, &Value) -> Vec<field::Error>,
    /// What a writer should know of an object that is valid. Arguments: new, old (`None`: it is created).
    pub warnings: fn(&Value, Option<&Value>) -> Vec<String>,
    /// What a name must look like.
    pub name: fn(&str) -> Vec<String>,
    /// When the generation counts up.
    pub generation: GenerationRule,
    /// Whether a PUT may come without a resourceVersion.
    pub unconditional_update: bool,
    /// Whether PUT of a name that does not exist creates it.
    pub create_on_update: bool,
}

impl Strategy {
    /// No special rules: any DNS subdomain is a name, nothing is defaulted, and the rules file validates.
    pub const DEFAULT: Self = Self::of(&live::registry::Strategy::DEFAULT);

    const fn of(complete: &live::registry::Strategy) -> Self {
        let live::registry::Strategy {
            default,
            prepare_create,
            prepare_update,
            validate,
            validate_update,
            validate_status_update,
            warnings,
            name,
            generation,
            unconditional_update,
            create_on_update,
            ..
        } = *complete;
        Self {
            default,
            prepare_create,
            prepare_update,
            validate,
            validate_update,
            validate_status_update,
            warnings,
            name,
            generation,
            unconditional_update,
            create_on_update,
        }
    }

    /// These rules, and those of `base` that this form lacks.
    fn over(&self, base: &live::registry::Strategy) -> live::registry::Strategy {
        let Self {
            default,
            prepare_create,
            prepare_update,
            validate,
            validate_update,
            validate_status_update,
            warnings,
            name,
            generation,
            unconditional_update,
            create_on_update,
        } = *self;
        live::registry::Strategy {
            default,
            prepare_create,
            prepare_update,
            validate,
            validate_update,
            validate_status_update,
            warnings,
            name,
            generation,
            unconditional_update,
            create_on_update,
            ..*base
        }
    }
}

/// The rules of a built-in kind.
pub fn strategy_of(group: &str, kind: &str) -> &'static Strategy {
    released(live::registry::strategy_of(&GroupVersionKind::new(group, "", kind)))
}

/// One copy for each entry of the live table, kept for the life of the process.
fn released(complete: &'static live::registry::Strategy) -> &'static Strategy {
    static COPIES: Mutex<BTreeMap<usize, &'static Strategy>> = Mutex::new(BTreeMap::new());

    let mut copies = COPIES.lock().unwrap_or_else(PoisonError::into_inner);
    copies.entry(std::ptr::from_ref(complete).addr()).or_insert_with(|| Box::leak(Box::new(Strategy::of(complete))))
}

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

impl ReleasedDescriptor for ResourceDescriptor {
    fn complete(&self) -> live::registry::ResourceDescriptor {
        let Self { gvk, resource, namespaced, status, custom, .. } = self.clone();
        live::registry::ResourceDescriptor {
            gvk,
            resource,
            namespaced,
            status,
            strategy: self.complete_strategy(),
            custom,
        }
    }
}

impl<'a> From<&'a ResourceDescriptor> for Target<'a> {
    fn from(descriptor: &'a ResourceDescriptor) -> Self {
        Self::of(&descriptor.gvk, descriptor.custom.as_deref(), descriptor.status, &descriptor.complete_strategy())
    }
}

impl Version for ResourceDescriptor {
    fn target(&self) -> Target<'_> {
        self.into()
    }
}

impl ResourceDescriptor {
    fn complete_strategy(&self) -> live::registry::Strategy {
        self.strategy.over(if self.custom.is_some() {
            &CUSTOM_STRATEGY
        } else {
            live::registry::strategy_of(&self.gvk)
        })
    }

    /// A kind with the built-in rules of its group and kind.
    pub fn new(gvk: GroupVersionKind, plural: &str, namespaced: bool, status: StatusRule) -> Self {
        let strategy = released(live::registry::strategy_of(&gvk));
        Self { resource: GroupResource::new(&*gvk.group, plural), gvk, namespaced, status, strategy, custom: None }
    }

    /// A custom resource: its schema has its rules.
    pub fn custom(kind: Arc<Kind>) -> Self {
        const CUSTOM: Strategy = Strategy::of(&CUSTOM_STRATEGY);

        let live::registry::ResourceDescriptor { gvk, resource, namespaced, status, custom, .. } =
            live::registry::ResourceDescriptor::custom(kind);
        Self { gvk, resource, namespaced, status, strategy: &CUSTOM, custom }
    }

    /// Fills in absent fields; idempotent.
    pub fn default(&self, object: &mut Value) {
        self.complete().default(object);
    }

    /// A stored object with today's defaults.
    pub fn defaulted(&self, stored: &Value) -> Value {
        self.complete().defaulted(stored)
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
        self.complete().scale_of(object)
    }

    /// Where an object has its wanted replicas.
    pub fn replicas_path(&self) -> Vec<&str> {
        let custom = self.custom.as_ref().and_then(|kind| kind.scale.as_ref());
        custom.map_or_else(|| vec!["spec", "replicas"], |scale| custom::steps(&scale.spec))
    }

    /// Whether this is the built-in kind of this group and name.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.complete().is(group, kind)
    }

    /// Whether an update changed nothing.
    pub fn is_unchanged(new: &Value, old: &Value) -> bool {
        live::registry::ResourceDescriptor::is_unchanged(new, old)
    }

    /// 422 with these errors, if there are any.
    pub fn invalid_unless_empty(&self, object: &Value, errors: &[field::Error]) -> Result<(), Status> {
        self.complete().invalid_unless_empty(object, errors)
    }

    /// Gives an object the namespace of its URL, or none if its resource is cluster-scoped.
    pub fn check_namespace(&self, object: &mut Value, namespace: &str) -> Result<(), Status> {
        self.complete().check_namespace(object, namespace)
    }

    /// Makes a decoded, defaulted and admitted object ready to be stored for the first time. `attempt` numbers the tries at a
    /// generated name.
    ///
    /// # Errors
    /// 400 where the namespace contradicts the URL, 422 where validation fails.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn before_create(
        &self,
        object: &mut Value,
        namespace: &str,
        ctx: &RequestContext,
        attempt: u64,
    ) -> Result<(), Status> {
        WriteRules::new(&self.complete(), OLDEST).before_create(object, namespace, ctx, attempt)
    }

    /// Makes a new version of an object ready to be stored. The preconditions are the caller's.
    ///
    /// # Errors
    /// 400 where names contradict the URL, 422 where validation fails.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn before_update(&self, new: &mut Value, old: &Value, subresource: &str) -> Result<(), Status> {
        WriteRules::new(&self.complete(), OLDEST).before_update(new, old, subresource)
    }

    /// The stored object with those fields of `sent` that a write to `subresource` may change.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn confine(&self, subresource: &str, sent: Value, stored: &Value) -> Value {
        WriteRules::new(&self.complete(), OLDEST).confine(subresource, sent, stored)
    }

    /// The part of an applied configuration that `subresource` may change.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn confine_configuration(&self, subresource: &str, configuration: &Value) -> Value {
        WriteRules::new(&self.complete(), OLDEST).confine_configuration(subresource, configuration)
    }

    /// Brings a copy of the value into the form of the kind, with what strict validation rejects.
    #[deprecated(note = "internal to the API server")]
    pub fn decode(&self, value: &Value) -> Result<Decoded, String> {
        self.complete().decode_object(value.clone()).map_err(|error| error.to_string())
    }

    /// Brings the value into the form of the kind, with what strict validation rejects.
    #[deprecated(note = "internal to the API server")]
    pub fn decode_owned(&self, value: Value) -> Result<Decoded, String> {
        self.complete().decode_object(value).map_err(|error| error.to_string())
    }
}

/// Checks a deletion's or an update's preconditions against the stored object.
pub fn check_resource_version(
    descriptor: &ResourceDescriptor,
    stored: &Value,
    uid: Option<&str>,
    version: Option<&str>,
) -> Result<(), Status> {
    live::registry::check_resource_version(&descriptor.complete(), stored, uid, version)
}

/// Checks the UID and the resourceVersion of an update.
pub fn check_update_preconditions(descriptor: &ResourceDescriptor, new: &Value, old: &Value) -> Result<(), Status> {
    live::registry::check_update_preconditions(&descriptor.complete(), new, old)
}

/// What a deletion does to an object.
pub fn decide(
    descriptor: &ResourceDescriptor,
    object: &Value,
    options: &DeleteOptions,
    ctx: &RequestContext,
) -> Result<Deletion, Status> {
    live::registry::deletion::decide(&descriptor.complete(), object, options, ctx)
}

/// Whether an update ends an object's deletion.
pub fn completes_deletion(descriptor: &ResourceDescriptor, object: &Value) -> bool {
    live::registry::deletion::completes_deletion(&descriptor.complete(), object)
}

/// The response to a deletion, if it is the object.
pub fn returned(descriptor: &ResourceDescriptor, object: Value, ctx: &RequestContext) -> Option<Value> {
    live::registry::deletion::returned(&descriptor.complete(), object, ctx)
}

/// The warning for a deletion with these options.
pub fn warning(descriptor: &ResourceDescriptor, options: &DeleteOptions) -> Option<&'static str> {
    live::registry::deletion::warning(&descriptor.complete(), options)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_programs_own_strategy_counts_beside_the_rules_that_it_cannot_name() {
        const OWN: Strategy = Strategy { default: |object| object["own"] = json!(true), ..Strategy::DEFAULT };
        let job =
            ResourceDescriptor::new(GroupVersionKind::new("batch", "v1", "Job"), "jobs", true, StatusRule::Subresource);
        let job = ResourceDescriptor { strategy: &OWN, ..job };

        assert_eq!(job.defaulted(&json!({})), json!({"own": true}));
        assert!(warning(&job, &DeleteOptions::default()).is_some_and(|text| text.starts_with("child pods")));
    }
}
