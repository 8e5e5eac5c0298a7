use serde_json::json;

use super::*;

fn item(name: &str, owners: &[&str], deleting: bool, finalizers: &[&str]) -> Item {
    let owners: Vec<_> = owners
        .iter()
        .map(|owner| {
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": owner,
                "blockOwnerDeletion": true })
        })
        .collect();
    let meta = serde_json::from_value(json!({
        "name": name, "namespace": "a", "uid": name, "resourceVersion": "1",
        "ownerReferences": owners, "finalizers": finalizers,
        "deletionTimestamp": deleting.then_some("2026-01-01T00:00:00Z"),
    }))
    .unwrap();
    Item::new(&Resource::of::<k8s_openapi::api::core::v1::ConfigMap>(), &meta).unwrap()
}

fn graph(items: Vec<Item>) -> Graph {
    let mut graph = Graph::default();
    for item in items {
        graph.upsert(item);
    }
    graph
}

fn settle(graph: &Graph, uid: &str, absent: &[&str]) -> Vec<String> {
    let absent = absent.iter().map(|uid| (*uid).to_owned()).collect();
    let observed = Observed { graph, uid, absent };
    reconcile(&observed)
        .into_iter()
        .map(|action| match action {
            Action::Delete { target, options } => {
                format!("delete {} {}", target.name, options.propagation.unwrap().as_str())
            }
            Action::Patch { target, body, .. } => {
                let meta = &body["metadata"];
                let owners = meta["ownerReferences"]
                    .as_array()
                    .map(|owners| owners.iter().map(|o| o["name"].as_str().unwrap().to_owned()).collect::<Vec<_>>());
                match owners {
                    Some(owners) => format!("{} owned by {owners:?}", target.name),
                    None => format!("{} finalizers {}", target.name, meta["finalizers"]),
                }
            }
            other => other.to_string(),
        })
        .collect()
}

#[test]
fn what_lost_its_last_owner_goes_and_what_lost_one_of_two_stays() {
    let mut graph = graph(vec![item("owner", &[], false, &[]), item("child", &["owner"], false, &[])]);
    assert!(settle(&graph, "child", &[]).is_empty());
    assert_eq!(graph.remove("owner"), ["child"]);
    assert_eq!(graph.unknown_owners("child").len(), 1);
    assert!(settle(&graph, "child", &[]).is_empty(), "not before the API server has said so");
    assert_eq!(settle(&graph, "child", &["owner"]), ["delete child Background"]);
    graph.upsert(item("other", &[], false, &[]));
    graph.upsert(item("child", &["owner", "other"], false, &[]));
    assert_eq!(settle(&graph, "child", &["owner"]), ["child owned by [\"other\"]"]);
}

#[test]
fn an_owner_under_another_name_or_namespace_is_asked_for() {
    let mut other = item("owner", &[], false, &[]);
    other.target.namespace = Some("b".to_owned());
    let mut graph = graph(vec![other]);
    assert_eq!(graph.upsert(item("child", &["owner"], false, &[])), ["child"]);
    assert_eq!(graph.unknown_owners("child").len(), 1);
    let actions = settle(&graph, "child", &["owner"]);
    assert!(actions[0].starts_with("event OwnerRefInvalidNamespace"), "{actions:?}");
    assert_eq!(actions[1..], ["delete child Background"]);
}

#[test]
fn foreground_deletion_waits_for_what_blocks_it() {
    let mut graph =
        graph(vec![item("owner", &[], true, &["foregroundDeletion"]), item("child", &["owner"], false, &[])]);
    assert!(settle(&graph, "owner", &[]).is_empty());
    assert_eq!(settle(&graph, "child", &[]), ["delete child Background"]);
    graph.upsert(item("child", &["owner"], true, &[]));
    assert!(settle(&graph, "owner", &[]).is_empty(), "still there");
    assert!(graph.remove("child").contains(&"owner".to_owned()));
    assert_eq!(settle(&graph, "owner", &[]), ["owner finalizers []"]);
}

#[test]
fn orphans_are_set_free_before_the_owner_goes() {
    let graph = graph(vec![item("owner", &[], true, &["orphan"]), item("child", &["owner"], false, &[])]);
    assert_eq!(settle(&graph, "owner", &[]), ["child owned by []", "owner finalizers []"]);
}

/// Deletes `uid` in the foreground, and plays the API server for the collector until its queue is empty. Returns the
/// objects that are left, with their owners.
fn collect(mut graph: Graph, uid: &str) -> Vec<String> {
    let start = |item: &Item| Item { deleting: true, finalizers: vec![FOREGROUND.to_owned()], ..item.clone() };
    let mut queue = graph.upsert(start(graph.get(uid).unwrap()));
    for _ in 0..100 {
        let Some(uid) = queue.pop() else { break };
        let absent = graph.unknown_owners(&uid).into_iter().map(|owner| owner.uid).collect();
        for action in reconcile(&Observed { graph: &graph, uid: &uid, absent }) {
            let mut item = graph.get(&uid).unwrap().clone();
            match action {
                Action::Delete { options, .. } if options.propagation == Some(Propagation::Foreground) => {
                    item = start(&item)
                }
                Action::Delete { .. } => item.deleting = true,
                Action::Patch { body, .. } => {
                    let patch: ObjectMeta = serde_json::from_value(body["metadata"].clone()).unwrap();
                    item.owners = patch.owner_references.unwrap_or(item.owners);
                    item.finalizers = patch.finalizers.unwrap_or(item.finalizers);
                }
                other => panic!("{other}"),
            }
            queue.extend(if item.deleting && item.finalizers.is_empty() {
                graph.remove(&uid)
            } else {
                graph.upsert(item)
            });
        }
    }
    assert!(queue.is_empty(), "the collector does not come to rest");
    let describe = |item: &Item| format!("{} {:?}", item.uid, item.owners.iter().map(|o| &o.uid).collect::<Vec<_>>());
    graph.items.values().map(|item| describe(item)).collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn a_dependency_cycle_does_not_block_foreground_deletion() {
    let cycle = [("a", "c"), ("b", "a"), ("c", "b")].map(|(name, owner)| item(name, &[owner], false, &[]));
    assert_eq!(collect(graph(cycle.into()), "a"), [""; 0]);
    assert_eq!(collect(graph(vec![item("a", &["a"], false, &[])]), "a"), [""; 0]);
}

#[test]
fn a_dependent_with_a_second_owner_survives_foreground_deletion() {
    let objects = [("going", &[][..]), ("staying", &[]), ("own", &["going"]), ("shared", &["going", "staying"])];
    let graph = graph(objects.map(|(name, owners)| item(name, owners, false, &[])).into());
    assert_eq!(collect(graph, "going"), ["shared [\"staying\"]", "staying []"]);
}

#[test]
fn suspects_are_what_has_missing_or_ending_owners() {
    let graph = graph(vec![
        item("child", &["gone"], false, &[]),
        item("owner", &[], false, &[]),
        item("kept", &["owner"], false, &[]),
    ]);
    assert_eq!(graph.suspects(), ["child"]);
}

#[test]
fn a_deleted_owner_is_remembered_while_it_has_dependents() {
    let mut graph = Graph::default();
    for metadata in
        [json!({ "name": "o", "uid": "o" }), json!({ "name": "d", "uid": "d", "ownerReferences": [{ "uid": "o" }] })]
    {
        let metadata = serde_json::from_value(metadata).unwrap();
        graph.upsert(Item::new(&Resource::of::<k8s_openapi::api::core::v1::Node>(), &metadata).unwrap());
    }
    for (removed, is_remembered) in [("none", false), ("o", true), ("d", false)] {
        graph.remove(removed);
        assert_eq!(graph.saw_deleted("o"), is_remembered);
    }
}

#[test]
fn an_unknown_owner_does_not_hold_up_a_finalizer() {
    for finalizer in [ORPHAN, FOREGROUND] {
        let graph = graph(vec![item("child", &["unknown"], true, &[finalizer])]);
        assert!(graph.unknown_owners("child").is_empty());
        assert_eq!(settle(&graph, "child", &[]), ["child finalizers []"]);
    }
}
