//! Mistakes as the controllers carry them out, write by write, and their undo.

mod cluster;

use super::Terms;
use crate::Selection;
use crate::documents::{ConflictPolicy, FieldValue, LossReason, UndoOptions, UndoPlan};
use cluster::Cluster;
use serde_json::{Value, json};

const CONTROLLERS: &str = "system:kube-controller-manager";
const ARGO: &str = "system:serviceaccount:argocd:application-controller";

const SHOP: &str = "namespaces//shop";
const ACCOUNT: &str = "serviceaccounts/shop/default";
const SECRET: &str = "secrets/shop/db";
const MAP: &str = "configmaps/shop/a";
const CLAIM: &str = "persistentvolumeclaims/shop/data";
const VOLUME: &str = "persistentvolumes//v";
const WEB: &str = "deployments.apps/shop/web";
const REPLICAS: &str = "replicasets.apps/shop/web-1";
const POD: &str = "pods/shop/web-1-a";

const PLAIN: UndoOptions = UndoOptions {
    delete_created: false,
    keep_service_account_uids: false,
    conflicts: ConflictPolicy::Keep,
    allow_gaps: false,
};
const OVERWRITE: UndoOptions = UndoOptions { conflicts: ConflictPolicy::Overwrite, ..PLAIN };
const DELETE_CREATED: UndoOptions = UndoOptions { delete_created: true, ..PLAIN };

fn owned_by(owner: &str) -> Value {
    json!({"metadata": {"ownerReferences": [{"uid": owner, "controller": true}]}})
}

/// The namespace shop with a Deployment, and a claim to a volume of this driver.
fn shop(driver: &str) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.create("alice", SHOP, json!({"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}));
    cluster.create(CONTROLLERS, ACCOUNT, json!({"imagePullSecrets": [{"name": "registry"}]}));
    cluster.create("alice", SECRET, json!({"data": {"password": "b25l"}}));
    cluster.create("alice", MAP, json!({"data": {"a": "1", "b": "1"}}));

    cluster.create("alice", CLAIM, json!({"metadata": {"finalizers": ["kubernetes.io/pvc-protection"]}}));
    let spec = json!({"claimRef": {"namespace": "shop", "name": "data", "uid": CLAIM},
        "csi": {"driver": driver, "volumeAttributes": {"node": "n1"}}, "persistentVolumeReclaimPolicy": "Delete"});
    let metadata = json!({"annotations": {"local.xebec.io/directory": "created"}});
    cluster.create(CONTROLLERS, VOLUME, json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}}));

    cluster.create("alice", WEB, json!({"metadata": {"generation": 3}, "spec": {"replicas": 1}}));
    cluster.create(CONTROLLERS, REPLICAS, owned_by(WEB));
    cluster.create(CONTROLLERS, POD, owned_by(REPLICAS));
    cluster
}

fn release_volume(cluster: &mut Cluster) {
    cluster.remove(CONTROLLERS, CLAIM);
    cluster.set(CONTROLLERS, VOLUME, "status phase", "Released");
    cluster.set("system:node:n1", VOLUME, "metadata annotations local.xebec.io/directory", "deleted");
}

fn delete_shop(cluster: &mut Cluster) {
    cluster.mark("bob", SHOP);
    for path in [POD, ACCOUNT, SECRET, MAP, REPLICAS, WEB] {
        cluster.remove(CONTROLLERS, path);
    }
    cluster.mark(CONTROLLERS, CLAIM);
    release_volume(cluster);
    cluster.mark(CONTROLLERS, VOLUME);
    cluster.remove(CONTROLLERS, VOLUME);
    cluster.remove(CONTROLLERS, SHOP);
}

fn last_change(cluster: &Cluster) -> Selection {
    Selection { change: Some(cluster.revision()), ..Selection::default() }
}

fn steps(plan: &UndoPlan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{:?} {}", step.action, step.object.resource)).collect()
}

fn losses(plan: &UndoPlan) -> Vec<LossReason> {
    plan.losses.iter().map(|loss| loss.reason.clone()).collect()
}

#[test]
fn a_namespace_returns_in_order_with_its_uids_and_its_bound_volume() {
    let mut cluster = shop("local.xebec.io");
    let before = [SHOP, SECRET, CLAIM, VOLUME, REPLICAS].map(|path| (path, cluster.get(path)));
    let selection = Selection { namespace: Some("shop".into()), ..cluster.selection_from_now() };
    delete_shop(&mut cluster);

    let groups: Vec<usize> = cluster.plan(&selection, PLAIN).steps.iter().map(|step| step.group).collect();
    assert_eq!(groups, [0, 0, 1, 1, 2, 3, 4, 4]);

    let plan = cluster.undo(&selection, PLAIN);
    let order = "namespaces serviceaccounts persistentvolumeclaims persistentvolumes configmaps secrets deployments replicasets";
    assert_eq!(steps(&plan), order.split(' ').map(|resource| format!("Restore {resource}")).collect::<Vec<_>>());
    assert_eq!(losses(&plan), [LossReason::DataOnNode { node: "n1".into() }, LossReason::TokensRevoked]);

    for (path, object) in before {
        assert_eq!(cluster.get(path), object, "{path}");
    }
    assert_eq!(cluster.get(WEB)["metadata"]["generation"], 4);
    assert_ne!(cluster.get(ACCOUNT)["metadata"]["uid"], ACCOUNT);
    assert!(cluster.get(POD).is_null());
}

#[test]
fn an_undo_that_was_interrupted_anywhere_is_completed_by_the_next() {
    for count in 0..8 {
        let mut cluster = shop("local.xebec.io");
        let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };
        delete_shop(&mut cluster);

        let whole = steps(&cluster.undo_part(&selection, PLAIN, count));
        let mut rest = steps(&cluster.undo(&selection, PLAIN));
        rest.extend_from_slice(&whole[..count]);

        assert!(rest.len() == whole.len() && whole.iter().all(|step| rest.contains(step)), "{count}: {rest:?}");
    }
}

#[test]
fn a_terminating_namespace_and_a_released_volume_are_kept() {
    let mut cluster = shop("local.xebec.io");
    let before = [SHOP, CLAIM, VOLUME].map(|path| (path, cluster.get(path)));
    let selection = cluster.selection_from_now();
    cluster.mark("bob", SHOP);
    cluster.set(CONTROLLERS, SHOP, "status phase", "Terminating");
    cluster.mark(CONTROLLERS, CLAIM);
    release_volume(&mut cluster);

    assert!(cluster.plan(&selection, PLAIN).steps[0].changes_plan);
    let plan = cluster.undo(&selection, PLAIN);

    let expected = ["CancelDeletion namespaces", "Restore persistentvolumeclaims", "CancelDeletion persistentvolumes"];
    assert_eq!(steps(&plan), expected);
    for (path, object) in before {
        assert_eq!(cluster.get(path), object, "{path}");
    }
}

#[test]
fn a_volume_that_its_driver_has_deleted_is_named_and_does_not_return() {
    let mut cluster = shop("disks.example.com");
    let selection = cluster.selection_from_now();
    delete_shop(&mut cluster);

    let plan = cluster.undo(&selection, PLAIN);
    assert!(losses(&plan).contains(&LossReason::VolumeDeleted { driver: "disks.example.com".into() }));
    assert!(cluster.get(VOLUME).is_null() && !cluster.get(CLAIM).is_null());
}

#[test]
fn an_object_does_not_return_without_its_namespace() {
    let mut cluster = shop("local.xebec.io");
    let selection = Selection { name: Some("db".into()), ..cluster.selection_from_now() };
    delete_shop(&mut cluster);

    let plan = cluster.undo(&selection, PLAIN);
    assert!(plan.steps.is_empty());
    assert!(matches!(&losses(&plan)[..], [LossReason::DependencyGone { needs }] if needs.name == "shop"));
}

#[test]
fn a_later_edit_is_overwritten_only_if_that_was_asked_for_and_shown() {
    let mut cluster = shop("local.xebec.io");
    cluster.set("bob", MAP, "data", json!({"a": "2", "b": "2"}));
    let selection = last_change(&cluster);
    let unseen = Terms { options: OVERWRITE, horizon: cluster.revision() };
    cluster.set("alice", MAP, "data b", "3");
    assert!(!cluster.plan_on(&selection, unseen).document.conflicts[0].is_overwritten);

    let plan = cluster.undo(&selection, PLAIN);
    assert_eq!(cluster.get(MAP)["data"], json!({"a": "1", "b": "3"}));
    let conflict = &plan.conflicts[0];
    assert_eq!(conflict.author.as_ref().unwrap().user, "alice");
    assert_eq!(conflict.differences[0].path.to_string(), "data.b");

    cluster.undo(&selection, OVERWRITE);
    assert_eq!(cluster.get(MAP)["data"], json!({"a": "1", "b": "1"}));
}

#[test]
fn a_later_edit_that_ends_at_the_wrong_value_is_a_conflict_too() {
    let mut cluster = shop("local.xebec.io");
    cluster.set("bob", MAP, "data", json!({"b": "2"}));
    let selection = last_change(&cluster);
    cluster.set("alice", MAP, "data a", "3");
    cluster.set("alice", MAP, "data", json!({"b": "2"}));

    assert_eq!(cluster.undo(&selection, PLAIN).conflicts.len(), 1);
    assert_eq!(cluster.get(MAP)["data"], json!({"b": "1"}));
}

#[test]
fn a_release_that_helm_edited_and_then_deleted_returns_as_it_was_and_shows_no_value() {
    let mut cluster = shop("local.xebec.io");
    let before = cluster.get(SECRET);
    let selection = cluster.selection_from_now();
    cluster.set("bob", SECRET, "data password", "dHdv");
    cluster.set("bob", SECRET, "metadata labels status", "uninstalling");
    cluster.remove("bob", WEB);
    cluster.remove(CONTROLLERS, REPLICAS);
    cluster.remove("bob", SECRET);

    let plan = cluster.undo(&selection, PLAIN);
    assert_eq!(steps(&plan), ["Restore secrets", "Restore deployments", "Restore replicasets"]);
    assert_eq!(cluster.get(SECRET), before);
    assert_eq!(plan.steps[0].differences.last().unwrap().after, FieldValue::Hidden);
}

#[test]
fn a_release_that_was_installed_within_the_selection_does_not_return_as_pending() {
    const RELEASE: &str = "secrets/shop/release";
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    let metadata = json!({"labels": {"status": "pending-install"}});
    cluster.create("bob", RELEASE, json!({"metadata": metadata, "type": "helm.sh/release.v1"}));
    for status in ["deployed", "uninstalling"] {
        cluster.set("bob", RELEASE, "metadata labels status", status);
    }
    cluster.remove("bob", RELEASE);

    cluster.undo(&selection, PLAIN);
    assert_eq!(cluster.get(RELEASE)["metadata"]["labels"]["status"], "deployed");
}

#[test]
fn a_foreground_deletion_is_cancelled_and_its_repetition_is_named_and_not_fought() {
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    cluster.mark(ARGO, WEB);
    cluster.mark(CONTROLLERS, REPLICAS);
    cluster.mark(CONTROLLERS, POD);

    let confirmed = Terms { options: PLAIN, horizon: cluster.revision() };
    let plan = cluster.undo(&selection, PLAIN);
    assert_eq!(steps(&plan), ["CancelDeletion deployments", "CancelDeletion replicasets"]);

    cluster.mark(ARGO, WEB);
    let plan = cluster.plan_on(&selection, confirmed).document;
    assert!(plan.steps.is_empty());
    assert_eq!(plan.repetitions[0].author.user, ARGO);

    let plan = cluster.plan(&selection, PLAIN).document;
    assert_eq!((steps(&plan), plan.repetitions.len()), (vec!["CancelDeletion deployments".to_owned()], 1));
}

#[test]
fn an_undo_is_undone_by_its_first_change() {
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    cluster.set("bob", MAP, "data a", "2");
    cluster.remove("bob", SECRET);

    let undo = Selection { change: Some(cluster.revision() + 1), ..Selection::default() };
    cluster.undo(&selection, PLAIN);
    let plan = cluster.undo(&undo, DELETE_CREATED);

    assert_eq!(steps(&plan), ["Revert configmaps", "Delete secrets"]);
    assert_eq!((&cluster.get(MAP)["data"]["a"], cluster.get(SECRET)), (&json!("2"), Value::Null));
}

#[test]
fn a_creation_is_deleted_only_when_asked_and_not_with_the_objects_of_others() {
    let mut cluster = Cluster::default();
    let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };
    cluster.create("bob", SHOP, json!({}));
    cluster.create("bob", MAP, json!({}));
    cluster.create("alice", SECRET, json!({}));

    let plan = cluster.undo(&selection, PLAIN);
    assert_eq!((plan.steps.len(), plan.kept_creations.len()), (0, 2));

    let plan = cluster.undo(&selection, DELETE_CREATED);
    assert_eq!(steps(&plan), ["Delete configmaps"]);
    assert_eq!(plan.conflicts[0].object.name, "shop");
}

#[test]
fn a_created_namespace_does_not_take_a_later_edit_with_it() {
    let mut cluster = Cluster::default();
    let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };
    cluster.create("bob", SHOP, json!({}));
    cluster.create("bob", MAP, json!({}));
    cluster.set("alice", MAP, "data a", "1");

    let plan = cluster.undo(&selection, DELETE_CREATED);
    assert_eq!((plan.steps.len(), plan.conflicts.len()), (0, 2));
}

#[test]
fn a_created_namespace_takes_its_controllers_pods_with_it_and_nobody_elses() {
    for (user, expected) in [(CONTROLLERS, (1, 0)), ("alice", (0, 1)), (ARGO, (0, 1))] {
        let mut cluster = Cluster::default();
        let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };
        cluster.create("bob", SHOP, json!({}));
        cluster.create(user, POD, json!({}));

        let plan = cluster.plan(&selection, DELETE_CREATED).document;
        assert_eq!((plan.steps.len(), plan.conflicts.len()), expected, "{user}");
    }
}

#[test]
fn an_object_that_was_created_and_deleted_within_the_selection_returns() {
    let everything = Cluster::default().selection_from_now();
    let mut cluster = shop("local.xebec.io");
    delete_shop(&mut cluster);

    assert_eq!(cluster.undo(&everything, PLAIN).steps.len(), 8);
}

#[test]
fn a_new_default_account_stays_and_gets_the_old_ones_secrets() {
    let mut cluster = shop("local.xebec.io");
    cluster.remove("bob", ACCOUNT);
    let selection = last_change(&cluster);
    cluster.create(CONTROLLERS, ACCOUNT, json!({"metadata": {"uid": "new"}}));

    assert_eq!(steps(&cluster.undo(&selection, PLAIN)), ["Revert serviceaccounts"]);
    let account = cluster.get(ACCOUNT);
    assert_eq!(
        (&account["metadata"]["uid"], &account["imagePullSecrets"][0]["name"]),
        (&json!("new"), &json!("registry"))
    );
}

#[test]
fn a_statefulsets_new_claim_is_a_conflict_and_goes_only_when_asked() {
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    cluster.mark("bob", CLAIM);
    release_volume(&mut cluster);
    cluster.create(CONTROLLERS, CLAIM, json!({"metadata": {"uid": "empty"}}));

    let plan = cluster.undo(&selection, PLAIN);
    assert_eq!((plan.steps.len(), plan.conflicts.len()), (0, 1));
    assert!(matches!(losses(&plan)[..], [LossReason::DependencyGone { .. }]));

    let plan = cluster.undo_part(&selection, OVERWRITE, usize::MAX);
    let expected =
        ["Delete persistentvolumeclaims", "Restore persistentvolumeclaims", "CancelDeletion persistentvolumes"];
    assert_eq!(steps(&plan), expected);
    assert_eq!(cluster.get(CLAIM)["metadata"]["uid"], CLAIM);
}

#[test]
fn no_revoked_token_revives_unless_that_is_asked_for() {
    const TOKEN: &str = "secrets/shop/token";
    let keeping = UndoOptions { keep_service_account_uids: true, ..PLAIN };

    for options in [PLAIN, keeping] {
        let mut cluster = shop("local.xebec.io");
        cluster.create(
            "alice",
            TOKEN,
            json!({"type": "kubernetes.io/service-account-token", "data": {"token": "dA=="}}),
        );
        let selection = cluster.selection_from_now();
        cluster.remove("bob", TOKEN);
        cluster.undo(&selection, options);

        let token = cluster.get(TOKEN);
        let is_valid = [token["metadata"]["uid"] == TOKEN, token["data"]["token"].is_string()];
        assert_eq!(is_valid, [options == keeping; 2]);
    }
}

#[test]
fn each_deletion_of_an_account_gives_it_another_uid() {
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    let mut uids = vec![json!(ACCOUNT)];
    for _ in 0..2 {
        cluster.remove("bob", ACCOUNT);
        cluster.undo(&selection, PLAIN);

        let uid = cluster.get(ACCOUNT)["metadata"]["uid"].take();
        assert!(uid.as_str().unwrap().len() == 36 && !uids.contains(&uid), "{uid}");
        uids.push(uid);
    }
}

#[test]
fn what_controllers_did_by_themselves_or_began_earlier_stays() {
    let mut cluster = shop("local.xebec.io");
    cluster.mark("alice", MAP);
    let selection = cluster.selection_from_now();
    cluster.remove(ARGO, MAP);
    cluster.set(CONTROLLERS, WEB, "spec replicas", 5);

    let plan = cluster.undo(&selection, PLAIN);
    assert_eq!((plan.steps.len(), plan.ignored.earlier_deletions), (0, 1));

    let scaling = last_change(&cluster);
    assert_eq!(steps(&cluster.undo(&scaling, PLAIN)), ["Revert deployments"]);
}

#[test]
fn finalizers_that_ran_and_a_pod_without_a_controller_are_named() {
    const BARE: &str = "pods/shop/bare";
    let mut cluster = shop("local.xebec.io");
    cluster.create("alice", BARE, json!({}));
    cluster.set("alice", MAP, "metadata finalizers", json!(["example.com/bucket", "foregroundDeletion"]));
    let selection = cluster.selection_from_now();
    cluster.mark("bob", MAP);
    cluster.remove(ARGO, MAP);
    cluster.remove("bob", BARE);

    let ran = LossReason::FinalizersRan { finalizers: vec!["example.com/bucket".into()] };
    assert_eq!(losses(&cluster.undo(&selection, PLAIN)), [ran, LossReason::PodWithoutController]);
}

#[test]
fn objects_that_own_each_other_return_together() {
    let mut cluster = shop("local.xebec.io");
    let paths = ["configmaps/shop/one", "configmaps/shop/other"];
    cluster.create("alice", paths[0], owned_by(paths[1]));
    cluster.create("alice", paths[1], owned_by(paths[0]));
    let selection = cluster.selection_from_now();
    cluster.remove("bob", paths[0]);
    cluster.remove(CONTROLLERS, paths[1]);

    let groups: Vec<usize> = cluster.plan(&selection, PLAIN).steps.iter().map(|step| step.group).collect();
    assert_eq!(groups, [0, 0]);
}

#[test]
fn a_terminating_account_is_not_kept_with_its_revoked_tokens() {
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    cluster.mark("bob", ACCOUNT);

    let plan = cluster.plan(&selection, PLAIN).document;
    assert_eq!((steps(&plan), losses(&plan)), (vec![], vec![LossReason::CredentialTerminating]));

    let keeping = UndoOptions { keep_service_account_uids: true, ..PLAIN };
    assert_eq!(steps(&cluster.undo(&selection, keeping)), ["CancelDeletion serviceaccounts"]);
}

#[test]
fn a_plan_names_the_undo_that_it_takes_back() {
    let mut cluster = shop("local.xebec.io");
    let with_mistake = cluster.selection_from_now();
    cluster.set("bob", MAP, "data a", "2");
    let without_mistake = cluster.selection_from_now();

    assert_eq!(cluster.undo(&with_mistake, PLAIN).reversed_undo, None);

    assert_eq!(cluster.plan(&with_mistake, PLAIN).document.reversed_undo, None);
    assert_eq!(cluster.plan(&without_mistake, PLAIN).document.reversed_undo, Some(cluster.revision()));
}

#[test]
fn no_undo_makes_a_retained_volume_deletable() {
    let mut cluster = shop("local.xebec.io");
    let selection = cluster.selection_from_now();
    cluster.set("bob", VOLUME, "spec persistentVolumeReclaimPolicy", "Retain");
    cluster.set("bob", VOLUME, "metadata labels moved", "true");

    assert_eq!(losses(&cluster.undo(&selection, PLAIN)), [LossReason::VolumeRetained]);

    let volume = cluster.get(VOLUME);
    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    assert!(volume["metadata"]["labels"]["moved"].is_null());
}

#[test]
fn a_created_owner_does_not_take_what_a_person_has_given_it_since() {
    let mut cluster = Cluster::default();
    let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };
    cluster.create("bob", WEB, json!({}));
    cluster.create(CONTROLLERS, REPLICAS, owned_by(WEB));
    assert_eq!(steps(&cluster.plan(&selection, DELETE_CREATED).document), ["Delete deployments"]);

    cluster.create("alice", SECRET, owned_by(WEB));

    let plan = cluster.plan(&selection, DELETE_CREATED).document;
    assert_eq!((plan.steps.len(), plan.conflicts[0].change), (0, Some(cluster.revision())));
}

#[test]
fn a_plan_names_what_returns_although_it_is_younger_than_the_selection() {
    let mut cluster = Cluster::default();
    let selection = cluster.selection_from_now();
    cluster.create("bob", "clusterrolebindings.rbac.authorization.k8s.io//guest", json!({}));
    cluster.remove("bob", "clusterrolebindings.rbac.authorization.k8s.io//guest");

    assert_eq!(cluster.plan(&selection, PLAIN).document.restored_creations[0].name, "guest");
}

/// The objects of this journal are written in the first seconds of 1970.
fn of_long_ago(mut object: Value) -> Value {
    object["metadata"]["creationTimestamp"] = json!("1970-01-01T00:00:00Z");
    object
}

#[test]
fn an_adoption_below_a_created_object_is_a_conflict() {
    const WIDGET: &str = "widgets.example.com/shop/db";
    const SET: &str = "statefulsets.apps/shop/db";
    let mut cluster = Cluster::default();
    cluster.create("alice", CLAIM, of_long_ago(json!({})));
    let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };

    cluster.create("bob", WIDGET, json!({}));
    cluster.create(ARGO, SET, owned_by(WIDGET));
    cluster.set(CONTROLLERS, CLAIM, "metadata ownerReferences", json!([{"uid": SET}]));

    let plan = cluster.plan(&selection, DELETE_CREATED).document;
    assert_eq!((plan.steps.len(), plan.conflicts[0].change), (0, Some(cluster.revision())));
}

#[test]
fn a_created_claim_and_its_namespace_stay_while_an_older_volume_would_go_with_them() {
    let mut cluster = Cluster::default();
    cluster.create("alice", VOLUME, of_long_ago(json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})));
    let selection = Selection { user: Some("bob".into()), ..cluster.selection_from_now() };
    cluster.create("bob", SHOP, json!({}));
    cluster.create("bob", CLAIM, json!({}));
    cluster.set(CONTROLLERS, VOLUME, "spec claimRef", json!({"namespace": "shop", "name": "data", "uid": CLAIM}));

    let forced = UndoOptions { delete_created: true, ..OVERWRITE };
    let plan = cluster.plan(&selection, forced).document;
    assert!(plan.steps.is_empty());
    assert_eq!(losses(&plan), vec![LossReason::HoldsOlderVolume { volume: "v".into() }; 2]);

    cluster.set("alice", VOLUME, "spec persistentVolumeReclaimPolicy", "Retain");
    assert_eq!(cluster.plan(&selection, forced).document.steps.len(), 2);
}

#[test]
fn a_job_that_its_namespaces_deletion_made_fail_runs_again_and_no_other() {
    let failed_at =
        |time: &str| json!({"status": {"failed": 1, "conditions": [{"type": "Failed", "lastTransitionTime": time}]}});
    let mut cluster = shop("local.xebec.io");
    cluster.create("alice", "jobs.batch/shop/earlier", failed_at("1970-01-01T00:00:00Z"));
    cluster.create("alice", "jobs.batch/shop/running", failed_at("1970-01-01T01:00:00Z"));
    let selection = cluster.selection_from_now();

    cluster.mark("bob", SHOP);
    cluster.remove(CONTROLLERS, "jobs.batch/shop/earlier");
    cluster.remove(CONTROLLERS, "jobs.batch/shop/running");
    cluster.undo(&selection, PLAIN);

    assert_eq!(cluster.get("jobs.batch/shop/earlier")["status"]["failed"], 1);
    assert_eq!(cluster.get("jobs.batch/shop/running")["status"], json!({}));
}
