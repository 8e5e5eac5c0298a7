use serde_json::{Value, json};

use super::*;

const OBJECT: &str = "services/d/web";
const RIGHT: &str = "right";
const WRONG: &str = "wrong";

fn service() -> Value {
    json!({
        "metadata": {"uid": "u", "resourceVersion": "1", "labels": {"a": "0", "b": "0"}, "ownerReferences": [{"uid": "o"}]},
        "spec": {"clusterIP": "10.96.0.7", "ports": [{"nodePort": 30080}]},
    })
}

fn changed(values: &[(&str, &str)]) -> Value {
    let mut object = service();
    for (path, value) in values {
        *object.pointer_mut(path).unwrap() = json!(value);
    }
    object
}

fn label(name: &str, value: Option<&str>) -> Effect {
    Effect::Update([(format!("/metadata/labels/{name}"), value.map(str::to_owned))].into())
}

/// The Service's creation by `creator`, and then these writes, at the revisions from 10. The journal has them all.
fn round(creator: &str, later: Vec<(&str, Effect)>) -> Round {
    let mut round = Round::default();
    let mut listing = Listing::default();

    for (revision, (user, effect)) in (10..).zip([(creator, Effect::Create(service()))].into_iter().chain(later)) {
        let action = action(&effect).to_owned();
        listing.changes.push(Listed { revision, user: user.into(), object: OBJECT.into(), action });

        let revision = (!matches!(effect, Effect::Delete)).then_some(revision);
        round.writes.push(Write {
            user: user.into(),
            is_wrong: user == WRONG,
            object: OBJECT.into(),
            effect,
            revision,
        });
    }
    Round { listing: Some(listing), ..round }
}

fn leaving(object: Value) -> Undone {
    Undone { objects: [(OBJECT.to_owned(), object)].into(), ..Undone::default() }
}

fn anomalies(round: &Round) -> Vec<String> {
    let verdict = check(std::slice::from_ref(round), &History::default(), &RunSettings::default());
    verdict.violations.into_iter().map(|violation| violation.anomaly).collect()
}

fn after(round: &Round, undone: Undone) -> Vec<String> {
    anomalies(&Round { undo: Some(Undo::Done(undone)), ..round.clone() })
}

#[test]
fn a_wrong_edit_goes_and_a_later_edit_of_another_field_stays() {
    let round = round(RIGHT, vec![(WRONG, label("a", None)), (RIGHT, label("b", Some("1")))]);

    let wanted = changed(&[("/metadata/labels/b", "1"), ("/metadata/resourceVersion", "13")]);
    assert!(after(&round, leaving(wanted.clone())).is_empty());
    assert_eq!(after(&round, leaving(service())), ["undo-differs"]);

    let mut untouched = wanted;
    untouched["metadata"]["labels"] = json!({"b": "1"});
    assert_eq!(after(&round, leaving(untouched)), ["undo-differs"]);
}

#[test]
fn a_later_edit_of_the_same_field_stays_and_is_named() {
    let round = round(RIGHT, vec![(WRONG, label("a", Some("1"))), (RIGHT, label("a", Some("2")))]);
    let kept = changed(&[("/metadata/labels/a", "2")]);
    let named = |object| Undone { conflicts: [OBJECT.to_owned()].into(), ..leaving(object) };

    assert!(after(&round, named(kept.clone())).is_empty());
    assert_eq!(after(&round, leaving(kept)), ["conflict-hidden"]);
    assert_eq!(after(&round, named(service())), ["undo-differs"]);
}

#[test]
fn a_deleted_object_returns_with_its_uid_owner_and_addresses() {
    let round = round(RIGHT, vec![(WRONG, Effect::Delete)]);
    assert!(after(&round, leaving(service())).is_empty());
    assert_eq!(after(&round, Undone::default()), ["undo-differs"]);

    for (path, is_allocation) in [
        ("/metadata/uid", false),
        ("/metadata/ownerReferences/0/uid", false),
        ("/spec/clusterIP", true),
        ("/spec/ports/0/nodePort", true),
    ] {
        let other = leaving(changed(&[(path, "other")]));
        assert_eq!(after(&round, other.clone()), ["undo-differs"], "{path}");

        let announced = Undone { taken: [OBJECT.to_owned()].into(), ..other };
        assert_eq!(after(&round, announced).is_empty(), is_allocation, "{path}");
    }
}

#[test]
fn a_right_deletion_stays_and_a_wrong_creation_goes_only_when_asked() {
    let deleted = round(RIGHT, vec![(RIGHT, Effect::Delete)]);
    assert_eq!(after(&deleted, leaving(service())), ["undo-differs"]);

    let created = round(WRONG, Vec::new());
    assert!(after(&created, leaving(service())).is_empty());
    assert_eq!(after(&created, Undone::default()), ["undo-differs"]);
    assert_eq!(after(&created, Undone { deletes_created: true, ..leaving(service()) }), ["undo-differs"]);
}

#[test]
fn each_write_is_listed_with_its_author_or_lies_in_a_gap() {
    let whole = round(RIGHT, vec![(WRONG, label("a", None)), (WRONG, Effect::Delete)]);
    let with = |change: &dyn Fn(&mut Listing)| {
        let mut round = whole.clone();
        change(round.listing.as_mut().unwrap());
        anomalies(&round)
    };

    for (position, revision) in [(1, 11), (2, 12)] {
        assert_eq!(with(&|listing| listing.changes[position].user = RIGHT.into()), ["change-lost"]);

        for (gap, is_excused) in [(revision..=revision, true), (2..=revision - 1, false)] {
            let found = with(&|listing| {
                listing.changes.remove(position);
                listing.gaps.push(gap.clone());
            });
            assert_eq!(found.is_empty(), is_excused, "{gap:?}");
        }
    }
}

#[test]
fn an_undo_that_never_succeeds_is_a_violation() {
    let failed = Round { undo: Some(Undo::Failed("500".into())), ..round(RIGHT, Vec::new()) };
    assert_eq!(anomalies(&failed), ["undo-failed"]);
}

#[test]
fn a_run_with_too_few_undos_is_undecided() {
    let good = Round { undo: Some(Undo::Done(leaving(service()))), ..round(RIGHT, Vec::new()) };
    let settings = RunSettings { workloads: vec![WORKLOAD.into()], ..RunSettings::default() };
    let outcome = |count| check(&vec![good.clone(); count], &History::default(), &settings).outcome;

    assert_eq!([0, 4, 5].map(outcome), [Judgement::Undecided, Judgement::Undecided, Judgement::Holds]);
    assert_eq!(check(&[], &History::default(), &RunSettings::default()).outcome, Judgement::Empty);
}
