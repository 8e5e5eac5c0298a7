use serde_json::{from_value, json};
use xebec_api::typed::{csi::LOCAL_DRIVER, local_volume::FINALIZER};

use super::*;

const DAY_SECONDS: i64 = 86_400;
const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// A volume of the node `n`, with the handle `v`, provisioned at the start of 1970.
fn volume(phase: &str, policy: &str, record: Option<Directory>) -> Arc<PersistentVolume> {
    let annotations = record.map(|record| json!({Directory::ANNOTATION: record.as_str()}));
    let metadata =
        json!({"annotations": annotations, "finalizers": [FINALIZER], "creationTimestamp": "1970-01-01T00:00:00Z"});
    let csi = json!({"driver": LOCAL_DRIVER, "volumeHandle": "v", "volumeAttributes": {"node": "n"}});
    let spec = json!({"csi": csi, "claimRef": {"uid": "claim"}, "persistentVolumeReclaimPolicy": policy});
    from_value(json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})).unwrap()
}

fn bound(record: Option<Directory>) -> Arc<PersistentVolume> {
    volume("Bound", "Delete", record)
}

fn released() -> Arc<PersistentVolume> {
    volume("Released", "Delete", Some(Directory::Created))
}

fn with_directory(volumes: Vec<Arc<PersistentVolume>>) -> Observed {
    Observed { volumes, is_listed: true, present: ["v".to_owned()].into(), ..Observed::default() }
}

fn moved_aside(volumes: Vec<Arc<PersistentVolume>>) -> Observed {
    let deleted = [Deleted { at_seconds: 0, name: "v".to_owned() }].into();
    Observed { volumes, is_listed: true, deleted, ..Observed::default() }
}

#[track_caller]
fn check(observed: &Observed, expected: &[&str]) {
    let describe = |step: Step| match step {
        Step::MoveAside => "move aside",
        Step::MoveBack => "move back",
        Step::Record(_, record) => record.as_str(),
        Step::RemoveOrder(_) => "remove order",
    };
    assert_eq!(observed.plan().into_values().flatten().map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn a_directory_is_made_only_if_nothing_says_that_it_has_existed() {
    let nothing = Traces::default();
    let reinstalled = Traces { data_dir_created: Timestamp::from_second(DAY_SECONDS).ok(), ..nothing };

    assert_eq!(origin(&bound(None), "n", nothing), Ok(Origin::New));

    assert_eq!(origin(&bound(Some(Directory::Created)), "n", nothing), Err(Refusal::Lost));
    assert_eq!(origin(&bound(Some(Directory::Deleted)), "n", nothing), Err(Refusal::Lost));
    assert_eq!(origin(&bound(None), "n", Traces { has_marker: true, ..nothing }), Err(Refusal::Lost));
    assert_eq!(origin(&bound(None), "n", reinstalled), Err(Refusal::Lost));
    assert_eq!(origin(&bound(None), "other", nothing), Err(Refusal::OnOtherNode("n".to_owned())));
    assert_eq!(origin(&released(), "n", Traces { is_aside: true, ..nothing }), Err(Refusal::Released));
}

#[test]
fn a_handle_that_was_made_for_another_claim_gets_no_new_directory() {
    let with_handle = |handle: &str| {
        let mut volume = PersistentVolume::clone(&bound(None));
        volume.spec.as_mut().unwrap().csi.as_mut().unwrap().volume_handle = handle.to_owned();
        origin(&volume, "n", Traces::default())
    };

    assert_eq!(with_handle("pvc-claim"), Ok(Origin::New));
    assert_eq!(with_handle("pvc-earlier"), Err(Refusal::Lost));
    assert_eq!(with_handle("1799098380-pvc-earlier"), Err(Refusal::Lost));
}

#[test]
fn a_confirmed_deletion_holds_while_another_finalizer_keeps_the_volume() {
    let mut held = PersistentVolume::clone(&volume("Released", "Delete", Some(Directory::Deleted)));
    held.metadata.finalizers = Some(vec!["example.com/hold".to_owned()]);
    let observed = moved_aside(vec![Arc::new(held)]);

    check(&observed, &[]);
    assert_eq!(observed.erasable().len(), 1);
}

#[test]
fn a_volume_of_an_earlier_release_is_adopted_if_its_directory_exists() {
    check(&with_directory(vec![bound(None)]), &["created"]);
    check(&with_directory(vec![bound(Some(Directory::Created))]), &[]);
    check(&Observed { present: BTreeSet::new(), ..with_directory(vec![bound(None)]) }, &[]);
}

#[test]
fn a_directory_is_moved_aside_only_for_a_released_volume_with_the_policy_delete() {
    let mut unreserved = PersistentVolume::clone(&released());
    unreserved.spec.as_mut().unwrap().claim_ref = None;

    check(&with_directory(vec![released()]), &["move aside", "deleted"]);

    check(&with_directory(Vec::new()), &[]);
    check(&with_directory(vec![volume("Released", "Retain", Some(Directory::Created))]), &[]);
    check(&with_directory(vec![Arc::new(unreserved)]), &[]);
    check(&Observed { in_use: ["v".to_owned()].into(), ..with_directory(vec![released()]) }, &[]);
}

#[test]
fn a_directory_stays_for_another_volume_with_its_handle() {
    check(&with_directory(vec![released(), bound(Some(Directory::Created))]), &["deleted"]);
}

#[test]
fn an_order_of_an_earlier_release_is_checked_against_the_volumes() {
    let ordered = |volumes| Observed { orders: vec!["v".to_owned()], ..with_directory(volumes) };

    check(&ordered(Vec::new()), &["move aside", "remove order"]);
    check(&ordered(vec![bound(None)]), &["created", "remove order"]);
    check(&Observed { is_listed: false, ..ordered(vec![bound(None)]) }, &["remove order"]);
}

#[test]
fn a_restored_volume_gets_its_directory_back_without_a_pod() {
    check(&moved_aside(vec![bound(Some(Directory::Created))]), &["move back"]);
    check(&moved_aside(vec![volume("Released", "Retain", Some(Directory::Deleted))]), &["move back", "created"]);
    check(&moved_aside(vec![released()]), &["deleted"]);
}

#[test]
fn a_deleted_directory_expires_only_if_no_volume_may_want_it() {
    let expired = |observed: Observed, retention, days| {
        observed.expired(retention, Timestamp::from_second(days * DAY_SECONDS).unwrap()).len()
    };
    let confirmed = volume("Released", "Delete", Some(Directory::Deleted));

    assert_eq!(expired(moved_aside(Vec::new()), WEEK, 7), 1);
    assert_eq!(expired(moved_aside(vec![confirmed]), Duration::ZERO, 0), 1);

    assert_eq!(expired(moved_aside(Vec::new()), WEEK, 6), 0);
    assert_eq!(expired(moved_aside(Vec::new()), WEEK, -8), 0);
    assert_eq!(expired(moved_aside(vec![bound(None)]), WEEK, 8), 0);
    assert_eq!(expired(moved_aside(vec![released()]), WEEK, 8), 0);
    assert_eq!(expired(Observed { is_listed: false, ..moved_aside(Vec::new()) }, WEEK, 8), 0);
}

#[test]
fn space_is_short_before_any_eviction_threshold_is_reached() {
    let hard = [(Signal::NodeFsBytes, Threshold::Percent(10.0)), (Signal::NodeFsInodes, Threshold::Percent(5.0))];
    let mut policy = Policy { hard: hard.into(), ..Policy::default() };
    let free = |available| Availability { available, capacity: 1000 };

    assert!(!is_short_of_space(&policy, free(150), free(100)));
    assert!(is_short_of_space(&policy, free(149), free(100)));
    assert!(is_short_of_space(&policy, free(150), free(99)));
    assert!(!is_short_of_space(&policy, free(150), Availability::default()));

    policy.soft.insert(Signal::ImageFsBytes, (Threshold::Bytes(200.0), WEEK));
    assert!(is_short_of_space(&policy, free(249), free(100)));

    assert!(!is_short_of_space(&for_separate_disk(&policy), free(249), free(100)));
    assert!(is_short_of_space(&for_separate_disk(&policy), free(149), free(100)));
}

#[test]
fn a_directory_is_lost_if_it_is_neither_in_its_place_nor_aside() {
    assert!(Observed::default().has_lost(&released()));

    assert!(!Observed::default().has_lost(&volume("Released", "Delete", None)));
    assert!(!with_directory(Vec::new()).has_lost(&released()));
    assert!(!moved_aside(Vec::new()).has_lost(&released()));
}
