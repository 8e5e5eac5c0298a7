use serde_json::Value;

use super::*;
use crate::testing::{parse, printed, written};

fn claim(extra: Value) -> PersistentVolumeClaim {
    let mut claim = json!({ "metadata": { "name": "c", "namespace": "a", "uid": "u1" }, "status": { "phase": "Pending" },
        "spec": { "accessModes": ["ReadWriteOnce"], "storageClassName": "s", "resources": { "requests": { "storage": "1Gi" } } } });
    for (key, value) in extra.as_object().unwrap() {
        claim["spec"][key] = value.clone();
    }
    serde_json::from_value(claim).unwrap()
}

fn volume(name: &str, size: &str) -> PersistentVolume {
    let volume = json!({ "metadata": { "name": name, "resourceVersion": "5" }, "status": { "phase": "Available" }, "spec": {
        "accessModes": ["ReadWriteOnce", "ReadOnlyMany"], "storageClassName": "s", "capacity": { "storage": size } } });
    serde_json::from_value(volume).unwrap()
}

fn class(mode: &str, provisioner: &str) -> StorageClass {
    let class = json!({ "metadata": { "name": "s" }, "provisioner": provisioner, "volumeBindingMode": mode });
    serde_json::from_value(class).unwrap()
}

fn shown(claim: &PersistentVolumeClaim, class: StorageClass, volumes: &[PersistentVolume]) -> Vec<String> {
    let observed = ClaimObserved {
        claim: Arc::new(claim.clone()),
        class: Some(Arc::new(class)),
        volumes: volumes.iter().cloned().map(Arc::new).collect(),
    };
    reconcile_claim(&observed).iter().map(|action| action.to_string().chars().take(50).collect()).collect()
}

#[test]
fn a_claim_gets_the_smallest_volume_that_fits() {
    let now = || class("Immediate", "kubernetes.io/no-provisioner");
    let volumes = [volume("big", "9Gi"), volume("fit", "2Gi"), volume("small", "500Mi")];
    assert_eq!(shown(&claim(json!({})), now(), &volumes), ["patch persistentvolumes fit"]);
    assert!(
        shown(&claim(json!({ "accessModes": ["ReadWriteMany"] })), now(), &volumes)[0]
            .starts_with("event ProvisioningFailed")
    );
    let named = claim(json!({ "volumeName": "big" }));
    assert_eq!(shown(&named, now(), &volumes), ["patch persistentvolumes big"]);
}

#[test]
fn access_modes_count_before_size_and_a_reserved_volume_must_fit() {
    let reference = json!({ "namespace": "a", "name": "c" });
    for (size, class_name, reference, chosen) in [
        ("9Gi", "s", Value::Null, "other"),
        ("9Gi", "another", reference.clone(), "other"),
        ("1Mi", "s", reference, "versatile"),
    ] {
        let other = json!({ "metadata": { "name": "other" }, "spec": { "accessModes": ["ReadWriteOnce"],
            "storageClassName": class_name, "capacity": { "storage": size }, "claimRef": reference } });
        let volumes = [serde_json::from_value(other).unwrap(), volume("versatile", "1Gi")];
        let steps = shown(&claim(json!({})), class("Immediate", "x"), &volumes);
        assert_eq!(steps[0], format!("patch persistentvolumes {chosen}"));
    }
}

#[test]
fn a_claims_status_describes_its_volume_while_it_has_one() {
    for (owner, field, expected) in [
        ("c", "capacity", json!({ "storage": "1Gi" })),
        ("c", "currentVolumeAttributesClassName", json!("gold")),
        ("other", "phase", json!("Lost")),
        ("other", "capacity", Value::Null),
    ] {
        let mut claim = claim(json!({ "volumeName": "v" }));
        claim.metadata.annotations = Some([(BIND_COMPLETED.to_owned(), "yes".to_owned())].into());
        let volume = parse(json!({ "metadata": { "name": "v", "annotations": { PRE_RESIZE_CAPACITY: "1Gi" } },
            "spec": { "capacity": { "storage": "2Gi" }, "volumeAttributesClassName": "gold",
                "claimRef": { "namespace": "a", "name": owner, "uid": "u1" } } }));
        let actions = reconcile_claim(&ClaimObserved { claim: Arc::new(claim), class: None, volumes: vec![volume] });
        assert_eq!(written(&actions)["status"].get(field), Some(&expected));
    }
}

#[test]
fn a_volume_that_its_claim_does_not_use_is_released_or_unbound() {
    for (annotation, uid, path, expected) in [
        (PROVISIONED_BY, "u1", "/status/phase", json!("Released")),
        (BOUND_BY_CONTROLLER, "u1", "/spec/claimRef", Value::Null),
        ("none", "u1", "/spec/claimRef", json!({ "uid": null })),
        ("none", "deleted", "/status/phase", json!("Failed")),
    ] {
        let reference = json!({ "namespace": "a", "name": "c", "uid": uid });
        let volume = parse(json!({ "metadata": { "name": "v", "annotations": { annotation: "x" } },
            "spec": { "persistentVolumeReclaimPolicy": "Delete", "claimRef": reference } }));
        let claim = Some(Arc::new(claim(json!({ "volumeName": "other" }))));
        let actions = reconcile_volume(&VolumeObserved { volume, claim });
        assert_eq!(written(&actions).pointer(path), Some(&expected));
    }
}

#[test]
fn a_volume_must_have_the_claims_attributes_class() {
    for (name, is_fit) in [("", true), ("gold", false)] {
        assert_eq!(fits(&volume("v", "1Gi"), &claim(json!({ "volumeAttributesClassName": name }))), is_fit);
    }
}

#[test]
fn both_sides_name_each_other_and_say_so() {
    let wanted = claim(json!({}));
    let mut has = volume("v", "2Gi");
    let patch = reserve(&has, &wanted);
    assert_eq!(patch["metadata"]["resourceVersion"], "5");
    has.spec.as_mut().unwrap().claim_ref = serde_json::from_value(patch["spec"]["claimRef"].clone()).unwrap();
    let steps = shown(&wanted, class("WaitForFirstConsumer", "kubernetes.io/no-provisioner"), &[has.clone()]);
    assert_eq!(
        steps,
        [
            "update persistentvolumes v status",
            "patch persistentvolumeclaims a/c",
            "patch persistentvolumeclaims a/c status"
        ]
    );
    let bound = Arc::new(claim(json!({ "volumeName": "v" })));
    let phase = |claim: Option<&Arc<PersistentVolumeClaim>>| {
        let actions = reconcile_volume(&VolumeObserved { volume: Arc::new(has.clone()), claim: claim.cloned() });
        let Some(Action::Update { body, .. }) = actions.into_iter().next() else { return String::new() };
        body["status"]["phase"].as_str().unwrap().to_owned()
    };
    assert_eq!((phase(Some(&bound)), phase(None)), ("Bound".to_owned(), "Released".to_owned()));
}

#[test]
fn volumes_are_ordered_when_a_pod_has_a_node() {
    let waiting = class("WaitForFirstConsumer", "example.com/disk");
    let mut wanted = claim(json!({}));
    assert!(shown(&wanted, waiting.clone(), &[volume("v", "2Gi")])[0].starts_with("event WaitForFirstConsumer"));
    wanted.metadata.annotations = Some([(SELECTED_NODE.to_owned(), "n1".to_owned())].into());
    assert_eq!(shown(&wanted, waiting, &[volume("v", "2Gi")])[1], "patch persistentvolumeclaims a/c");
}

#[test]
fn a_named_volume_must_satisfy_the_claim() {
    let named = claim(json!({ "volumeName": "v" }));
    let steps = shown(&named, class("Immediate", "x"), &[volume("v", "500Mi")]);
    assert!(steps.len() == 1 && steps[0].starts_with("event VolumeMismatch"), "{steps:?}");
}

#[test]
fn a_claim_without_a_class_gets_a_later_default() {
    let mut default = class("Immediate", "x");
    default.metadata.annotations = Some([(IS_DEFAULT_CLASS[0].to_owned(), "true".to_owned())].into());
    let assigns = |name: Value, class: &StorageClass| {
        let claim = Arc::new(claim(json!({ "storageClassName": name })));
        let observed = ClaimObserved { claim, class: None, volumes: Vec::new() };
        assign_default_class(&observed, &[Arc::new(class.clone())]).is_some()
    };
    assert!(assigns(Value::Null, &default));
    assert!(!assigns(json!(""), &default));
    assert!(!assigns(Value::Null, &class("Immediate", "x")));
}

#[test]
fn a_volume_without_its_claim_ref_goes_back_to_its_claim_alone() {
    let size = json!({ "storage": "1Gi" });
    let claim = |uid: &str, volume: &str, annotations, phase: &str| -> Arc<PersistentVolumeClaim> {
        parse(json!({ "metadata": { "name": uid, "uid": uid, "annotations": annotations },
        "spec": { "volumeName": volume, "resources": { "requests": size } }, "status": { "phase": phase } }))
    };
    let completed = json!({ BIND_COMPLETED: "yes" });
    let claims = [
        claim("owner", "v", completed.clone(), "Bound"),
        claim("any", "", json!({}), "Pending"),
        claim("named", "v", json!({}), "Pending"),
        claim("forged", "v", completed, "Lost"),
    ];

    for claim in &claims {
        let volume =
            json!({ "metadata": { "name": "v" }, "spec": { "capacity": size }, "status": { "phase": "Available" } });
        let mut observed = ClaimObserved { claim: claim.clone(), class: None, volumes: vec![parse(volume)] };
        hide_held_volumes(&mut observed, &claims);
        let is_reserved = printed(&reconcile_claim(&observed)) == ["patch persistentvolumes v"];
        assert_eq!(is_reserved, meta::name(&**claim) == "owner");
    }
}

#[test]
fn a_volume_that_is_replaced_by_its_manifest_keeps_the_claim_that_it_names() {
    let mut bound = claim(json!({ "volumeName": "v" }));
    bound.metadata.annotations = Some([(BIND_COMPLETED.to_owned(), "yes".to_owned())].into());
    let replaced = json!({ "metadata": { "name": "v" }, "spec": { "claimRef": { "namespace": "a", "name": "c" } } });

    let actions =
        reconcile_claim(&ClaimObserved { claim: Arc::new(bound), class: None, volumes: vec![parse(replaced)] });
    assert_eq!(written(&actions)["spec"]["claimRef"]["uid"], "u1");
}

#[test]
fn a_claim_that_outgrows_its_volume_reports_that_it_waits() {
    let event = "event ExternalExpanding: waiting for an external controller to expand this PVC";
    for (size, conditions, expected) in
        [("1Gi", json!([]), ""), ("1Mi", json!([]), event), ("1Mi", json!([{ "type": "Resizing" }]), "")]
    {
        let mut claim = claim(json!({ "volumeName": "v" }));
        claim.metadata.annotations = Some([(BIND_COMPLETED.to_owned(), "yes".to_owned())].into());
        let modes = ["ReadWriteOnce", "ReadOnlyMany"];
        let status = json!({ "phase": "Bound", "accessModes": modes, "capacity": {}, "conditions": conditions });
        claim.status = serde_json::from_value(status).unwrap();

        assert_eq!(printed(&bind(&claim, &volume("v", size))).concat(), expected);
    }
}

#[test]
fn a_bound_volume_passes_to_no_other_claim_while_the_cache_lacks_its_holder() {
    for (phase, name, is_given) in
        [("Available", "", true), ("Available", "v", true), ("Bound", "", false), ("Bound", "v", false)]
    {
        let mut volume = volume("v", "1Gi");
        volume.status.get_or_insert_default().phase = Some(phase.to_owned());
        let claim = Arc::new(claim(json!({ "volumeName": name })));
        let mut observed = ClaimObserved { claim, class: None, volumes: vec![Arc::new(volume)] };

        hide_held_volumes(&mut observed, &[]);
        assert_eq!(printed(&reconcile_claim(&observed)) == ["patch persistentvolumes v"], is_given, "{phase} {name}");
    }
}
