//! Where a kind departs from the generic life of an object, beyond its [`Strategy`](super::Strategy).
//!
//! The write pipeline names no kind: it asks this table.

use serde_json::Value;
use xebec_api::{Features, GroupVersionKind, Release, Status, meta};

use super::{ResourceDescriptor, prepare};
use crate::admission::quota::drop_unenforced_usage;
use crate::context::RequestContext;
use crate::conversion::Conversion;
use crate::request::Propagation;
use crate::validate::{RELAXED_SERVICE_NAMES, SYSTEM_PRIORITIES};
use crate::{custom, defaults, subresource, warnings};

/// Arguments: the subresource, the new object, the stored one.
type MergeStatus = fn(&str, &mut Value, &Value, &RequestContext) -> Result<(), Status>;
/// Arguments: the cluster's features, the subresource, the new object, the stored one unless it is created.
type PrepareWithFeatures = fn(Features, &str, &mut Value, Option<&Value>);
/// Arguments: the cluster's release, the new object, the stored one unless it is created.
type LaterWarnings = fn(Release, &Value, Option<&Value>) -> Vec<String>;

/// A kind's departures. Functions of two objects get the new one, then the stored one.
pub struct Hooks {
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
    /// The defaults that replace the strategy's while a feature gate is on.
    pub gated_defaults: Option<GatedDefaults>,
    /// The part of a write's preparation that follows the release. It gets a defaulted object.
    pub prepare_with_features: PrepareWithFeatures,
    /// The warnings that later releases add to the strategy's.
    pub later_warnings: LaterWarnings,
    /// The feature gate with which a change of the spec makes a new generation.
    pub generation_gate: Option<&'static str>,
    /// The feature gate with which any DNS label is a name.
    pub name_gate: Option<&'static str>,
    /// Whether its strategy validates more than the rules file does. No feature gate reaches that code.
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
    /// Whether a PUT needs a resourceVersion in this version, although its kind's strategy does not say so.
    pub is_update_conditional: bool,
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

/// A default from one release on.
#[derive(Clone, Copy)]
pub struct LaterDefault {
    /// `Y` of `1.Y`.
    pub since_minor: u32,
    /// The field and its value, for a rehearsal.
    pub description: &'static str,
    /// Runs after the strategy's defaults.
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

const D: Hooks = Hooks {
    is_created_with_status: false,
    default_labels: None,
    first_generation: 1,
    counted_metadata: None,
    later_default: None,
    gated_defaults: None,
    prepare_with_features: |_, _, _, _| {},
    later_warnings: |_, _, _| Vec::new(),
    generation_gate: None,
    name_gate: None,
    has_own_validation: false,
    qualifies_finalizers: true,
    error_group: None,
    round_trip: |_| {},
    is_heartbeat: false,
    is_created_speculatively: false,
    has_unowned_spec: false,
    keeps_stored_spec: false,
    is_update_conditional: false,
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
const RETURNED: Hooks = Hooks { returns_deleted: true, ..D };
const AUTOSCALER: Hooks = Hooks { generation_gate: Some("HPAGeneration"), ..D };
/// A write to the status changes no metadata.
const STATUS_ONLY: Hooks = Hooks { status_metadata: &[], unowned_by_status: Some(&[]), ..D };
/// Also for the built-in kinds whose metadata upstream treats like a custom resource's.
const CUSTOM: Hooks = Hooks { qualifies_finalizers: false, has_own_validation: true, ..STATUS_ONLY };

/// The hooks of a resource.
pub fn hooks(descriptor: &ResourceDescriptor) -> &'static Hooks {
    if descriptor.custom.is_some() { &CUSTOM } else { of_built_in(&descriptor.gvk) }
}

pub(crate) fn of_built_in(gvk: &GroupVersionKind) -> &'static Hooks {
    match gvk.group.as_str() {
        "" => of_core(&gvk.kind),
        "apps" | "batch" | "autoscaling" => of_workload(&gvk.kind, &gvk.version),
        "resource.k8s.io" if gvk.kind == "DeviceTaintRule" && gvk.version == "v1" => {
            &Hooks { is_update_conditional: true, returns_deleted: true, ..STATUS_ONLY }
        }
        group => of_other(group.trim_end_matches(".k8s.io"), &gvk.kind),
    }
}

fn of_core(kind: &str) -> &'static Hooks {
    match kind {
        "Pod" => &Hooks {
            gated_defaults: Some(GatedDefaults {
                gate: defaults::POD_LEVEL_DEFAULTING,
                apply: defaults::pod_before_admission,
            }),
            prepare_with_features: prepare::pod_with_features,
            unowned_by_status: Some(&["ownerReferences"]),
            default_status: Some(defaults::pod_status),
            prepare_status: prepare::pod_status,
            termination: Termination::Graceful,
            ..RETURNED
        },
        // A node registers with its capacity and conditions.
        "Node" => &Hooks { is_created_with_status: true, default_status: Some(defaults::node_status), ..D },
        "Namespace" => &Hooks { termination: Termination::Namespace, ..RETURNED },
        "PersistentVolume" => &Hooks { stamp_status: prepare::volume_status, ..RETURNED },
        "Service" => {
            &Hooks { name_gate: Some(RELAXED_SERVICE_NAMES), later_warnings: warnings::external_ips, ..RETURNED }
        }
        "ServiceAccount" | "PersistentVolumeClaim" | "PodTemplate" => &RETURNED,
        "ResourceQuota" => &Hooks { drop_gated: drop_unenforced_usage, ..RETURNED },
        // As a Job, it leaves its pods behind, as it did before there was a garbage collector.
        "ReplicationController" => &Hooks { default_propagation: Some(Propagation::Orphan), ..D },
        "Event" => &Hooks { is_created_speculatively: true, qualifies_finalizers: false, is_collected: false, ..D },
        _ => &D,
    }
}

fn of_workload(kind: &str, version: &str) -> &'static Hooks {
    match (kind, version) {
        // Its annotations are copied to its ReplicaSets.
        ("Deployment", _) => &Hooks {
            counted_metadata: Some("annotations"),
            status_metadata: &["annotations", "finalizers"],
            unowned_by_status: Some(&["labels"]),
            ..D
        },
        ("StatefulSet", _) => &Hooks {
            later_default: Some(LaterDefault {
                since_minor: 37,
                description: "spec.updateStrategy.rollingUpdate.maxUnavailable: 1",
                apply: defaults::stateful_set_max_unavailable,
            }),
            ..D
        },
        ("DaemonSet", _) => &Hooks { prepare_status: prepare::daemon_set_update, ..D },
        ("Job", _) => &Hooks {
            default_labels: Some(defaults::share_job_labels),
            default_propagation: Some(Propagation::Orphan),
            propagation_warning: Some(
                "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them \
                 or set propagationPolicy=Orphan to suppress this warning",
            ),
            ..D
        },
        ("HorizontalPodAutoscaler", "v1") => &Hooks { round_trip: autoscaler_round_trip, ..AUTOSCALER },
        ("HorizontalPodAutoscaler", _) => &AUTOSCALER,
        _ => &D,
    }
}

fn of_other(group: &str, kind: &str) -> &'static Hooks {
    match (group, kind) {
        ("apiextensions", _) => &Hooks {
            termination: Termination::Definition,
            later_warnings: custom::warnings::of_definition_later,
            ..CUSTOM
        },
        ("apiregistration", _) => &CUSTOM,
        ("admissionregistration", "ValidatingAdmissionPolicy") => {
            &Hooks { later_warnings: warnings::reserved_name, ..CUSTOM }
        }
        ("coordination", "Lease") => &Hooks { is_heartbeat: true, qualifies_finalizers: false, ..D },
        ("admissionregistration", _) => &Hooks {
            qualifies_finalizers: false,
            has_own_validation: true,
            later_warnings: warnings::reserved_name,
            ..D
        },
        ("coordination" | "node" | "policy", _) => &Hooks { qualifies_finalizers: false, ..D },

        ("certificates", "CertificateSigningRequest") => {
            &Hooks { has_unowned_spec: true, merge_status: csr_status, ..D }
        }
        // Only the beta has `pkixPublicKey` and `proofOfPossession`.
        ("certificates", "PodCertificateRequest") => &Hooks { keeps_stored_spec: true, ..STATUS_ONLY },
        // Its labels say whose it is.
        ("discovery", "EndpointSlice") => &Hooks { counted_metadata: Some("labels"), ..D },
        // Both groups of Events are one resource, which is the core group's.
        ("events", "Event") => {
            &Hooks { is_created_speculatively: true, error_group: Some(""), is_collected: false, ..D }
        }
        ("scheduling", "PriorityClass") => &Hooks { forbids_deletion: system_priority, ..D },

        ("resource", "ResourceClaim") => {
            &Hooks { prepare_status: prepare::resource_claim_status, returns_deleted: true, ..STATUS_ONLY }
        }
        ("resource", "DeviceTaintRule") | ("storage", "VolumeAttachment") => {
            &Hooks { returns_deleted: true, ..STATUS_ONLY }
        }
        ("storage", "CSIDriver") => &Hooks {
            first_generation: 0,
            gated_defaults: Some(GatedDefaults {
                gate: "VolumeLimitScaling",
                apply: defaults::csi_driver_with_scheduling,
            }),
            ..RETURNED
        },
        ("storage", "CSIStorageCapacity") => &D,
        ("storage" | "resource", _) => &RETURNED,

        (_, "FlowSchema" | "PriorityLevelConfiguration" | "ServiceCIDR")
        | (_, "StorageVersion" | "StorageVersionMigration") => &STATUS_ONLY,
        _ => &D,
    }
}

/// An autoscaler is stored in v2.
fn autoscaler_round_trip(object: &mut Value) {
    Conversion::AutoscalerV1.store(object);
    Conversion::AutoscalerV1.serve(object);
}

fn csr_status(name: &str, new: &mut Value, stored: &Value, ctx: &RequestContext) -> Result<(), Status> {
    let status_of = if name == "approval" { subresource::approve_csr } else { subresource::update_csr_status };
    new["status"] = status_of(stored, new, ctx)?["status"].take();
    Ok(())
}

fn system_priority(class: &Value) -> Option<&'static str> {
    let is_system = SYSTEM_PRIORITIES.iter().any(|(name, _)| *name == meta::name(class));
    is_system.then_some("this is a system priority class and cannot be deleted")
}
