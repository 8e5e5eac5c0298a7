//! In what a kind may differ from the others. The write pipeline names no kind: it asks the kind's [`Strategy`].

use serde_json::Value;
use xebec_api::{Features, Release, Status, field, name_rules};

use crate::context::RequestContext;
use crate::request::Propagation;
use crate::validate;

/// Arguments: the subresource, the new object, the stored one.
type MergeStatus = fn(&str, &mut Value, &Value, &RequestContext) -> Result<(), Status>;
/// Arguments: the cluster's features, the subresource, the new object, the stored one unless it is created.
type PrepareWithFeatures = fn(Features, &str, &mut Value, Option<&Value>);
/// Arguments: the cluster's release, the new object, the stored one unless it is created.
type LaterWarnings = fn(Release, &Value, Option<&Value>) -> Vec<String>;

/// When `metadata.generation` counts up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GenerationRule {
    /// Never: the kind has none.
    None,
    /// 1 at first, one more whenever `spec` changes.
    Spec,
    /// 1 at first, one more whenever anything but `metadata` and `status` changes.
    Content,
}

/// What happens to `status` on writes to the object itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusRule {
    /// Wiped on create, kept on update; written through the `status` subresource only.
    Subresource,
    /// A field like any other (kinds without a status subresource).
    Plain,
}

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
    /// Whether a new object keeps the status that it is sent with, although that has a subresource.
    pub is_created_with_status: bool,
    /// Sets the labels of a new object that was sent without any. It gets the prepared object, then the admitted one.
    pub default_labels: Option<fn(&mut Value, &Value)>,
    /// The generation of a new object, if its kind counts them.
    pub first_generation: i64,
    /// The field of `metadata` whose change also makes a new generation.
    pub counted_metadata: Option<&'static str>,
    /// A default that the oldest release lacks.
    pub later_default: Option<LaterDefault>,
    /// The defaults that replace `default` while a feature gate is on.
    pub gated_defaults: Option<GatedDefaults>,
    /// The part of a write's preparation that follows the release. It gets a defaulted object.
    pub prepare_with_features: PrepareWithFeatures,
    /// The warnings that later releases add to `warnings`.
    pub later_warnings: LaterWarnings,
    /// The feature gate with which a change of the spec makes a new generation.
    pub generation_gate: Option<&'static str>,
    /// The spec in the stored version, if the served one has parts of it elsewhere.
    pub stored_spec: Option<fn(&Value) -> Value>,
    /// The feature gate with which any DNS label is a name.
    pub name_gate: Option<&'static str>,
    /// Whether `validate` checks more than the rules file does. No feature gate reaches that code.
    pub has_own_validation: bool,
    /// Whether a finalizer must have a domain.
    pub qualifies_finalizers: bool,
    /// The group that a validation error names, if not the kind's own.
    pub error_group: Option<&'static str>,
    /// Gives an object the form that it has after being stored in another version.
    pub round_trip: fn(&mut Value),
    /// Whether its objects are updated all the time, in a small part.
    pub is_heartbeat: bool,
    /// Whether its objects are created all the time, and built-in admission only accepts or rejects them.
    pub is_created_speculatively: bool,
    /// Whether its `spec` has no field managers, because the server sets it.
    pub has_unowned_spec: bool,
    /// Whether its `spec` never changes, and is stored with fields that a served version lacks.
    pub keeps_stored_spec: bool,
    /// Drops what is behind a feature gate, but is no field of its own.
    pub drop_gated: fn(&mut Value, Features),

    /// The fields of `metadata` that a write to the status may change.
    pub status_metadata: &'static [&'static str],
    /// The metadata that the first apply to an untracked object's status leaves without an owner; `[]` is all of it.
    pub unowned_by_status: Option<&'static [&'static str]>,
    /// Defaults only the status, where defaulting the whole object would cost too much.
    pub default_status: Option<fn(&mut Value)>,
    /// Reduces a status to what its subresource may change, before ownership is recorded.
    pub merge_status: MergeStatus,
    /// Adds times to a status, after mutating admission.
    pub stamp_status: fn(&mut Value, &Value, &RequestContext),
    /// Restores what a write to the status may not touch.
    pub prepare_status: fn(&mut Value, &Value),

    /// What a deletion waits for.
    pub termination: Termination,
    /// Why an object may not be deleted.
    pub forbids_deletion: fn(&Value) -> Option<&'static str>,
    /// Whether the garbage collector watches the kind. Otherwise it would never remove its finalizers.
    pub is_collected: bool,
    /// What becomes of dependents where neither the client nor a finalizer says it.
    pub default_propagation: Option<Propagation>,
    /// The warning for a deletion that does not say it.
    pub propagation_warning: Option<&'static str>,
    /// Whether the response to a deletion is the object, and not a Status (upstream's `ReturnDeletedObject`).
    pub returns_deleted: bool,
}

impl Strategy {
    /// No special rules: any DNS subdomain is a name, nothing is defaulted, and the rules file validates.
    pub const DEFAULT: Self = Self {
        default: |_| {},
        prepare_create: |_, _| {},
        prepare_update: |_, _| {},
        validate: validate::object,
        validate_update: validate::update,
        validate_status_update: validate::status_update,
        warnings: crate::warnings::of_object,
        name: name_rules::dns_subdomain,
        generation: GenerationRule::None,
        unconditional_update: true,
        create_on_update: false,
        is_created_with_status: false,
        default_labels: None,
        first_generation: 1,
        counted_metadata: None,
        later_default: None,
        gated_defaults: None,
        prepare_with_features: |_, _, _, _| {},
        later_warnings: |_, _, _| Vec::new(),
        generation_gate: None,
        stored_spec: None,
        name_gate: None,
        has_own_validation: false,
        qualifies_finalizers: true,
        error_group: None,
        round_trip: |_| {},
        is_heartbeat: false,
        is_created_speculatively: false,
        has_unowned_spec: false,
        keeps_stored_spec: false,
        drop_gated: |_, _| {},
        status_metadata: &["annotations", "finalizers", "labels"],
        unowned_by_status: None,
        default_status: None,
        merge_status: |_, _, _, _| Ok(()),
        stamp_status: |_, _, _| {},
        prepare_status: |_, _| {},
        termination: Termination::Immediate,
        forbids_deletion: |_| None,
        is_collected: true,
        default_propagation: None,
        propagation_warning: None,
        returns_deleted: false,
    };
}

/// A default from one release on.
#[derive(Clone, Copy)]
pub struct LaterDefault {
    /// `Y` of `1.Y`.
    pub since_minor: u32,
    /// The field and its value, for a rehearsal.
    pub description: &'static str,
    /// Runs after the kind's other defaults.
    pub apply: fn(&mut Value),
}

/// All defaults of a kind under a feature gate.
#[derive(Clone, Copy)]
pub struct GatedDefaults {
    /// The gate's name.
    pub gate: &'static str,
    /// Fills in absent fields; idempotent.
    pub apply: fn(&mut Value),
}

/// What a deletion waits for, besides `metadata.finalizers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Termination {
    /// Nothing.
    Immediate,
    /// A grace period.
    Graceful,
    /// `spec.finalizers`.
    Namespace,
    /// The deletion of its custom resources.
    Definition,
}
