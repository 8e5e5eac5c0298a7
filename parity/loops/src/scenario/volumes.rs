//! Volumes and claims: static and provisioned, bound at once or by the scheduler.

use serde_json::{Value, json};
use xebec_apiserver_core::request::Propagation;

use super::{
    Builder, PodEvent, Step, Target,
    objects::{self, PROVISIONER, merged, object},
};

const CLAIMS: u64 = 3;

/// Each claim has its own class, since two that wait for one volume are a tie.
fn class(builder: &Builder, number: u64) -> String {
    builder.scoped(&format!("class{number}"))
}

/// No two volumes have the same size.
fn volume(builder: &mut Builder, number: u64) -> Value {
    let node = builder.node_name();
    let claim = json!({"namespace": builder.namespace, "name": format!("claim{}", number % CLAIMS)});
    let spec = json!({
        "storageClassName": class(builder, number % CLAIMS),
        "capacity": {"storage": format!("{}Gi", number + 2)},
        "accessModes": builder.one_of(json!([["ReadWriteOnce"], ["ReadWriteOnce"], ["ReadWriteOnce", "ReadWriteMany"]])),
        "csi": {"driver": PROVISIONER, "volumeHandle": format!("static{number}")},
        "nodeAffinity": builder.one_of(json!([null, objects::on_node(&node)])),
        "claimRef": builder.one_of(json!([null, null, null, null, claim])),
    });

    let labels = json!({"tier": builder.rng.pick(&["fast", "slow"])});
    object(
        "PersistentVolume",
        &builder.scoped(&format!("volume{number}")),
        json!({"metadata": {"labels": labels}, "spec": spec}),
    )
}

/// Gives all access modes to the volumes of each class that has a reserved one.
///
/// Without a claim's mode, the scheduler may wait ten minutes for a binding, which pass only on the simulated clock. And a known
/// difference: upstream prefers any volume with fewer modes to the one that is reserved for the claim.
fn widen_reserved_classes(volumes: &mut [Value]) {
    let class = |volume: &Value| volume["spec"]["storageClassName"].clone();
    let reserved: Vec<_> = volumes.iter().filter(|volume| !volume["spec"]["claimRef"].is_null()).map(class).collect();
    for volume in volumes.iter_mut().filter(|volume| reserved.contains(&class(volume))) {
        volume["spec"]["accessModes"] = json!(["ReadWriteOnce", "ReadWriteMany"]);
    }
}

fn claim(builder: &mut Builder, number: u64) -> Value {
    let spec = objects::claim_spec(&class(builder, number), builder.rng.within(1, 5));
    let named = builder.scoped(&format!("volume{number}"));
    let variant = builder.one_of(json!([
        {}, {}, {}, {}, {}, {"volumeName": named}, {"volumeMode": "Block"}, {"accessModes": ["ReadWriteMany"]},
        {"selector": {"matchLabels": {"tier": "fast"}}},
    ]));
    object("PersistentVolumeClaim", &format!("claim{number}"), json!({"spec": merged(spec, &variant)}))
}

fn pod(builder: &mut Builder, number: u64) -> Value {
    let template =
        json!({"metadata": {"labels": {"use": "scratch"}}, "spec": objects::claim_spec(&builder.scoped("scratch"), 1)});
    let persistent = json!({"name": "data", "persistentVolumeClaim": {"claimName": format!("claim{number}")}});
    let volume = builder
        .one_of(json!([persistent, persistent, {"name": "data", "ephemeral": {"volumeClaimTemplate": template}}]));
    builder.pod(&format!("pod{number}"), "web", &json!({"volumes": [volume]}))
}

pub fn generate(builder: &mut Builder) {
    builder.create(objects::storage_class(&builder.scoped("scratch"), PROVISIONER, "Immediate"));
    let mut volumes: Vec<_> = (0..2 * CLAIMS).map(|number| volume(builder, number)).collect();
    if !builder.has_ties {
        widen_reserved_classes(&mut volumes);
    }
    for number in 0..CLAIMS {
        let provisioner = *builder.rng.pick(&[PROVISIONER, "kubernetes.io/no-provisioner"]);
        let mode = *builder.rng.pick(&["Immediate", "WaitForFirstConsumer"]);
        builder.create(objects::storage_class(&class(builder, number), provisioner, mode));
    }

    // A known difference: upstream removes a terminating volume that loses its `claimRef`.
    let mut has_deleted_a_volume = false;
    builder.operations(|builder| {
        let number = builder.rng.within(0, CLAIMS);
        let volume = builder.rng.pick(&volumes).clone();
        let any_volume = builder.any("PersistentVolume");
        let any_claim = builder.any("PersistentVolumeClaim");
        let step = match builder.rng.below(22) {
            0..=3 => Step::Create(volume),
            4..=8 => Step::Create(claim(builder, number)),
            9..=12 => Step::Create(pod(builder, number)),
            13 if builder.has_ties || volume["spec"]["claimRef"].is_null() => Step::Replace(volume),
            // A known difference: upstream calls a bound claim `Lost` if its volume's `claimRef` loses the UID.
            13 => Step::Create(volume),
            14 if builder.has_ties || !has_deleted_a_volume => {
                Step::Patch(any_volume, "", json!({"spec": {"claimRef": null}}))
            }
            15 => Step::Patch(any_claim, "", json!({"spec": {"resources": {"requests": {"storage": "20Gi"}}}})),
            16 | 17 => Step::Delete(any_claim, Propagation::Background),
            18 => {
                has_deleted_a_volume = true;
                Step::Delete(any_volume, Propagation::Background)
            }
            19 => Step::Pod(0, PodEvent::Exits(0)),
            _ => Step::Delete(builder.any("Pod"), Propagation::Background),
        };
        builder.push(step);
    });

    if builder.has_ties {
        contend(builder, &volumes[0]);
    }
}

/// A second claim waits while the volume of the first loses its `claimRef`.
fn contend(builder: &mut Builder, template: &Value) {
    let name = builder.scoped("contended");
    let volume = merged(
        template.clone(),
        &json!({"metadata": {"name": name}, "spec": {"storageClassName": name, "claimRef": null}}),
    );
    builder.create(volume.clone());
    for claim in ["first", "another"] {
        builder.create(object("PersistentVolumeClaim", claim, json!({"spec": objects::claim_spec(&name, 1)})));
    }

    builder.push(Step::Agents);
    builder.push(Step::Replace(volume));
    builder.push(Step::Agents);
    builder.delete(&Target::named("PersistentVolumeClaim", "first"));
}
