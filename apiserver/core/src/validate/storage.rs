//! Persistent volumes, their claims and their classes (kubernetes `pkg/apis/{core,storage}/validation`).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde_json::Value;
use xebec_api::schema::built_in_schema;
use xebec_api::typed::enums::{ClaimPhase, ReclaimPolicy};
use xebec_api::{meta, name_rules};

use super::cursor::{Cursor, list, lookup, quantity, text};
use super::{formats, resources};

checks!(
    claim_spec,
    claim_update,
    claim_status,
    persistent_volume,
    persistent_volume_update,
    storage_class,
    reclaim_policy,
    storage_class_update,
    attributes_class,
    attributes_class_update,
    csi_driver_update,
    csi_node_update,
    topology_keys,
    node_id,
    attachment_source,
);

const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const PARAMETERS_MAX: usize = 512;
const PARAMETERS_BYTES_MAX: usize = 256 * 1024;
const NODE_ID_BYTES_MAX: usize = 256;

fn access_modes(spec: &Cursor<'_>) {
    let modes = spec.texts("accessModes");
    let is_shared = |mode: &&str| matches!(*mode, "ReadOnlyMany" | "ReadWriteMany" | "ReadWriteOnce");
    if modes.contains(&"ReadWriteOncePod") && modes.iter().any(is_shared) {
        spec.at("accessModes").forbidden("may not use ReadWriteOncePod with other access modes");
    }
}

fn claim_spec(spec: &Cursor<'_>) {
    access_modes(spec);
    let storage = spec.aliased("resources.requests.storage", "resources[storage]");
    if storage.value.is_null() {
        storage.required("");
    } else if resources::sign(storage.value) <= 0 {
        storage.invalid("must be greater than zero");
    }

    for source in ["dataSource", "dataSourceRef"].into_iter().filter_map(|name| spec.get(name)) {
        for field in ["name", "kind"] {
            source.at(field).require(|_| {});
        }
        if source.text("apiGroup").is_empty() && source.text("kind") != "PersistentVolumeClaim" {
            source.invalid_as(
                source.text("kind"),
                "must be 'PersistentVolumeClaim' when referencing the default apiGroup",
            );
        }
        formats::optional_subdomain(&source.at("apiGroup"));
        if let Some(namespace) = &source.get("namespace")
            && !namespace.str().is_empty()
        {
            formats::dns_label(namespace);
        }
    }

    let (Some(source), Some(reference)) = (spec.get("dataSource"), spec.get("dataSourceRef")) else { return };
    if !reference.text("namespace").is_empty() {
        spec.invalid_as(serde_json::json!({}), "may not be specified when dataSourceRef.namespace is specified");
    } else if ["apiGroup", "kind", "name"].iter().any(|field| source.value[field] != reference.value[field]) {
        spec.invalid_as(serde_json::json!({}), "must match dataSourceRef");
    }
}

/// A claim gets bound, gets a class if it has none, and grows once it is bound.
fn claim_update(claim: &Cursor<'_>) {
    let old = claim.old;
    let annotated = meta::annotation(claim.old, CLASS_ANNOTATION);
    let class = lookup(claim.value, "spec.storageClassName").as_str();
    let gets_class = lookup(old, "spec.storageClassName").is_null() && annotated.is_none_or(|name| class == Some(name));
    let now_annotated = meta::annotation(claim.value, CLASS_ANNOTATION);
    if now_annotated.unwrap_or("") != annotated.unwrap_or("") && !(gets_class && now_annotated.is_none()) {
        let annotation = claim.at("metadata.annotations").at(CLASS_ANNOTATION);
        annotation.invalid_as(now_annotated.unwrap_or(""), "field is immutable");
    }

    let is_bound = ClaimPhase::Bound.is(claim.text("status.phase"));
    let fixed = |claim: &Value| {
        let mut spec = claim["spec"].clone();
        for (is_mutable, path) in [
            (text(old, "spec.volumeName").is_empty(), &["volumeName"][..]),
            (gets_class, &["storageClassName"]),
            (is_bound, &["resources", "requests", "storage"]),
            (is_bound, &["volumeAttributesClassName"]),
        ] {
            if is_mutable {
                meta::remove(&mut spec, path);
            }
        }
        spec
    };
    if fixed(claim.value) != fixed(old) {
        let why =
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        claim.at("spec").forbidden(why);
    }

    let size = |claim: &Value, path: &str| quantity(lookup(claim, path)).unwrap_or_default();
    let request = "spec.resources.requests.storage";
    let capacity = size(old, "status.capacity.storage");
    if size(claim.value, request) < size(old, request) && size(claim.value, request) <= capacity {
        claim.at(request).forbidden("field can not be less than status.capacity");
    }

    claim.immutable("spec.volumeMode", "volumeMode");
}

fn capacity(capacity: &Cursor<'_>) {
    for (_, amount) in capacity.entries().filter(|(_, amount)| resources::sign(amount.value) < 0) {
        let bytes = quantity(amount.value).unwrap_or_default().value();
        amount.invalid_as(bytes, "must be a valid resource quantity");
    }
}

fn claim_status(status: &Cursor<'_>) {
    capacity(&status.at("capacity"));
    for map in ["allocatedResources", "allocatedResourceStatuses"].into_iter().filter_map(|name| status.get(name)) {
        for (name, _) in map.entries() {
            if map.passes(|map| map.problems_of(name, name_rules::qualified_name)) && !name.contains('/') {
                map.with(&name.into(), map.path.clone()).one_of(&["storage"]);
            }
        }
    }
}

fn persistent_volume(volume: &Cursor<'_>) {
    let spec = volume.at("spec");
    let size = volume.at("spec.capacity");
    access_modes(&spec);

    if size.value.is_null() {
        size.required("");
    }
    if !size.has("storage") || size.entries().count() > 1 {
        size.unsupported(&["storage"]);
    }
    capacity(&size);
    for (_, amount) in size.entries().filter(|(_, amount)| resources::sign(amount.value) <= 0) {
        amount.invalid("must be greater than zero");
    }

    if spec.has("local") && !spec.has("nodeAffinity") {
        spec.at("nodeAffinity").required("Local volume requires node affinity");
    }
    let is_root = spec.has("hostPath") && spec.text("hostPath.path").split('/').all(|part| matches!(part, "" | "."));
    if is_root && ReclaimPolicy::Recycle.is(spec.text("persistentVolumeReclaimPolicy")) {
        spec.at("persistentVolumeReclaimPolicy").forbidden("may not be 'recycle' for a hostPath mount of '/'");
    }

    let Some(class) = spec.get("volumeAttributesClassName") else { return };
    if class.str().is_empty() {
        class.required("an empty string is disallowed");
    }
    formats::optional_subdomain(&class);
    if !spec.has("csi") {
        spec.at("csi").required("has to be specified when using volumeAttributesClassName");
    }
}

fn persistent_volume_update(volume: &Cursor<'_>) {
    let mut old = volume.old["spec"].clone();
    // A Secret for expansion may be added later.
    let added = &volume.value["spec"]["csi"]["controllerExpandSecretRef"];
    if old["csi"].is_object() && old["csi"]["controllerExpandSecretRef"].is_null() && !added.is_null() {
        old["csi"]["controllerExpandSecretRef"] = added.clone();
    }

    let sources = built_in_schema().by_name("core.v1.PersistentVolumeSource").into_iter().flat_map(|ty| &ty.fields);
    if sources.into_iter().any(|source| volume.value["spec"][source.name] != old[source.name]) {
        volume.at("spec.persistentvolumesource").forbidden("spec.persistentvolumesource is immutable after creation");
    }

    volume.immutable("spec.volumeMode", "volumeMode");
    if !old["nodeAffinity"].is_null() && volume.changed("spec.nodeAffinity") {
        let why = "field is immutable, except for updating from beta label to GA";
        volume.aliased("spec.nodeAffinity", "nodeAffinity").invalid(why);
    }
    if !old["volumeAttributesClassName"].is_null() && !volume.has("spec.volumeAttributesClassName") {
        volume.at("spec.volumeAttributesClassName").forbidden("update from non-nil value to nil is forbidden");
    }
}

fn attributes_class(class: &Cursor<'_>) {
    let parameters = class.at("parameters");
    let bytes: usize = parameters.entries().map(|(key, value)| key.len() + value.str().len()).sum();
    if parameters.entries().count() > PARAMETERS_MAX {
        parameters.too_long(PARAMETERS_MAX);
    } else if bytes > PARAMETERS_BYTES_MAX {
        parameters.too_long(PARAMETERS_BYTES_MAX);
    }
    if !parameters.value[""].is_null() {
        parameters.invalid_as("", "field can not be empty.");
    }
}

fn storage_class(class: &Cursor<'_>) {
    attributes_class(class);
    let mut seen = HashSet::new();
    for term in class.each("allowedTopologies") {
        let requirements = term.each("matchLabelExpressions");
        let meaning: BTreeMap<_, BTreeSet<_>> =
            requirements.map(|one| (one.text("key"), one.texts("values").into_iter().collect())).collect();
        if meaning.is_empty() || !seen.insert(meaning) {
            term.at("matchLabelExpressions").duplicate("");
        }
    }
}

fn reclaim_policy(policy: &Cursor<'_>) {
    if !policy.str().is_empty() {
        policy.one_of(&["Delete", "Retain"]);
    }
}

fn forbid_updates(object: &Cursor<'_>, fields: &[&str]) {
    for field in fields.iter().filter(|field| object.changed(field)) {
        object.at(field).forbidden(format!("updates to {field} are forbidden."));
    }
}

fn storage_class_update(class: &Cursor<'_>) {
    // From then on the rules file has these fields as immutable.
    if !class.is_since(36) {
        forbid_updates(class, &["parameters", "provisioner", "reclaimPolicy"]);
    }
}

fn attributes_class_update(class: &Cursor<'_>) {
    forbid_updates(class, &["driverName", "parameters"]);
}

fn csi_driver_update(driver: &Cursor<'_>) {
    driver.immutable("spec.attachRequired", "spec.attachedRequired");
}

/// A registered driver keeps its identity; only the number of volumes that it can attach changes.
fn csi_node_update(node: &Cursor<'_>) {
    let before: HashMap<_, _> = list(node.old, "spec.drivers").iter().map(|one| (text(one, "name"), one)).collect();
    for driver in node.list("spec.drivers") {
        let differs = |before: &&Value| ["nodeID", "topologyKeys"].iter().any(|field| before[field] != driver[field]);
        if before.get(text(driver, "name")).is_some_and(differs) {
            node.at("spec.drivers").invalid_as(driver.clone(), "field is immutable");
        }
    }
}

fn topology_keys(driver: &Cursor<'_>) {
    let mut seen = HashSet::new();
    for key in driver.texts("topologyKeys") {
        if key.is_empty() {
            driver.required("");
        }
        if !seen.insert(key) {
            driver.duplicate(key);
        }
        driver.problems_of(key, name_rules::qualified_name);
    }
}

fn node_id(id: &Cursor<'_>) {
    if id.str().len() > NODE_ID_BYTES_MAX {
        id.invalid(format!("must be {NODE_ID_BYTES_MAX} characters or less"));
    }
}

fn attachment_source(source: &Cursor<'_>) {
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (source.get("inlineVolumeSpec"), source.get("persistentVolumeName")) {
        (None, None) => source.required(ONE),
        (Some(_), Some(_)) => source.forbidden(ONE),
        (None, Some(name)) if name.str().is_empty() => name.required("must specify non empty persistentVolumeName"),
        (None, Some(_)) => {}
        (Some(spec), None) => {
            spec.validate_as("core.v1.PersistentVolumeSpec");
            if !spec.has("csi") {
                spec.at("csi").required("has to be specified in the context of inline volumes");
            }
        }
    }
}
