//! The built-in plugins together, through both phases.

use std::cell::Cell;

use serde_json::json;

use super::test_world::World;
use super::*;
use crate::context::{User, test_context};

fn world() -> World {
    World::default().with("/namespaces//ns", json!({})).with("/serviceaccounts/ns/default", json!({}))
}

/// Admits a write to `group/resource/subresource`; `between` stands for a mutating webhook.
fn admit(
    world: &World,
    path: &str,
    mut object: Value,
    old: Option<&Value>,
    between: fn(&mut Value),
) -> Result<Value, String> {
    let [group, name, subresource] = path.split('/').collect::<Vec<_>>()[..] else { panic!("{path}") };
    let (resource, ctx) = (GroupResource::new(group, name), test_context(User::default()));
    let operation = if old.is_some() { Operation::Update } else { Operation::Create };
    let request = Request { operation, resource: &resource, subresource, namespace: "ns", name: "x", old, ctx: &ctx };
    mutate(world, &request, &mut object).map_err(|status| status.message)?;
    between(&mut object);
    let verdict = Plugins::default().run_validating(crate::validate::OLDEST, world, &request, &object);
    verdict.map(|()| object).map_err(|status| status.message)
}

fn create(world: &World, path: &str, object: Value) -> Result<Value, String> {
    admit(world, path, object, None, |_| {})
}

#[test]
fn a_runtime_class_adds_overhead_and_placement_that_a_webhook_cannot_undo() {
    let class = json!({"overhead": {"podFixed": {"cpu": "1"}},
        "scheduling": {"nodeSelector": {"a": "b"}, "tolerations": [{"key": "t", "operator": "Exists"}]}});
    let (world, pod) =
        (world().with("node.k8s.io/runtimeclasses//r", class), json!({"spec": {"runtimeClassName": "r"}}));
    let admitted = create(&world, "/pods/", pod.clone()).unwrap();
    assert_eq!(
        (&admitted["spec"]["overhead"]["cpu"], &admitted["spec"]["tolerations"][2]["key"]),
        (&json!("1"), &json!("t"))
    );
    assert_eq!(create(&world, "/pods/", admitted.clone()), Ok(admitted), "reinvocation changes nothing");
    let cheaper = admit(&world, "/pods/", pod, None, |pod| pod["spec"]["overhead"]["cpu"] = "1m".into());
    assert!(cheaper.unwrap_err().contains("doesn't match"));
    let elsewhere = json!({"spec": {"runtimeClassName": "r", "nodeSelector": {"a": "c"}}});
    assert!(create(&world, "/pods/", elsewhere).unwrap_err().contains("conflict"));
    assert!(
        create(&world, "/pods/", json!({"spec": {"overhead": {"cpu": "1"}}}))
            .unwrap_err()
            .contains("without corresponding")
    );
}

#[test]
fn a_service_account_exists_and_may_limit_the_secrets_of_its_pods() {
    let account = json!({"metadata": {"annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}}, "secrets": [{"name": "a"}]});
    let world = world().with("/serviceaccounts/ns/default", account);
    let mounting = |name: &str| json!({"spec": {"volumes": [{"secret": {"secretName": name}}]}});
    assert!(create(&world, "/pods/", mounting("a")).is_ok());
    assert!(create(&world, "/pods/", mounting("b")).unwrap_err().contains("does not reference that secret"));
    let changed = admit(&world, "/pods/", mounting("a"), None, |pod| pod["spec"]["serviceAccountName"] = "none".into());
    assert!(changed.unwrap_err().contains("not found"));
    let mut mirror = mounting("a");
    mirror["metadata"] = json!({"annotations": {"kubernetes.io/config.mirror": "x"}});
    assert!(create(&world, "/pods/", mirror).unwrap_err().contains("a mirror pod may not reference secrets"));
}

#[test]
fn a_claim_gets_a_class_and_a_finalizer_and_grows_only_if_the_class_can() {
    let class = |name: &str, is_default: bool| {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default.to_string()});
        json!({"metadata": {"name": name, "annotations": annotations}, "allowVolumeExpansion": is_default})
    };
    let world = world()
        .with("storage.k8s.io/storageclasses//a", class("a", false))
        .with("storage.k8s.io/storageclasses//b", class("b", true));
    let claim = create(&world, "/persistentvolumeclaims/", json!({})).unwrap();
    assert_eq!(
        claim,
        json!({"metadata": {"finalizers": ["kubernetes.io/pvc-protection"]}, "spec": {"storageClassName": "b"}})
    );
    let grow = |class: &str| {
        let sized = |size: &str| json!({"spec": {"storageClassName": class, "resources": {"requests": {"storage": size}}}, "status": {"phase": "Bound"}});
        admit(&world, "/persistentvolumeclaims/", sized("2Gi"), Some(&sized("1Gi")), |_| {}).is_ok()
    };
    assert_eq!((grow("a"), grow("b")), (false, true));
}

#[test]
fn defaults_come_from_classes_and_nodes() {
    let ingress_class =
        json!({"metadata": {"name": "i", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}});
    let default_priority = |name: &str| json!({"metadata": {"name": name}, "globalDefault": true});
    let world = world()
        .with("networking.k8s.io/ingressclasses//i", ingress_class)
        .with("scheduling.k8s.io/priorityclasses//a", default_priority("a"))
        .with("/nodes//n", json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "z", "other": "x"}}}));
    assert_eq!(create(&world, "networking.k8s.io/ingresses/", json!({})).unwrap()["spec"]["ingressClassName"], "i");
    let binding = create(&world, "/pods/binding", json!({"target": {"name": "n"}})).unwrap();
    assert_eq!(binding["metadata"]["labels"], json!({"topology.kubernetes.io/zone": "z"}));
    let second = create(&world, "scheduling.k8s.io/priorityclasses/", default_priority("b"));
    assert!(second.unwrap_err().contains("Only one default can exist"));
}

#[test]
fn no_client_certificate_is_requested_for_the_masters_group() {
    let request = |encoded: &str| {
        let spec = json!({"signerName": "kubernetes.io/kube-apiserver-client", "request": encoded});
        create(&world(), "certificates.k8s.io/certificatesigningrequests/", json!({"spec": spec}))
    };
    const MASTERS: &str = "\
        LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHeU1HWUNBUUF3TXpFTU1Bb0dBMVVFQ2d3RFpHVjJNUmN3RlFZ\
        RFZRUUtEQTV6ZVhOMFpXMDZiV0Z6ZEdWeQpjekVLTUFnR0ExVUVBd3dCWVRBcU1BVUdBeXRsY0FNaEFMOWZDcUdzS0NQS1JoRVpB\
        cDQ0MWNzajlkV3pmc055CkMzQkkrRGdEOWNzVG9BQXdCUVlESzJWd0EwRUFkMHVOZU1ab29TR2FwNjZzSnByRFVjUk9ONnlwdnRi\
        WngvR3oKUWdJWWpjbEdXQlc3T1g5aE9rdk9YWGlCTEhsV1B4L0ZrTEN4RmluOVREUnluOExOQVE9PQotLS0tLUVORCBDRVJUSUZJ\
        Q0FURSBSRVFVRVNULS0tLS0K";
    const DEVELOPERS: &str = "\
        LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHWk1FMENBUUF3R2pFTU1Bb0dBMVVFQ2d3RFpHVjJNUW93Q0FZ\
        RFZRUUREQUZoTUNvd0JRWURLMlZ3QXlFQQo4OGxacmdRWG9IaXhiRFU1WXlBNVBCR2RjZTd4Q29lVkJIUnl3Y3drTkthZ0FEQUZC\
        Z01yWlhBRFFRQVd3VEtOCjdyZW9HallpZXN4L3IwalhjUTFuNXF4TmJJQVpjalg4THJUcWZha2hsYVdyMDdDbnUvR0EzencvTG9T\
        Qzgwc2EKVEJrK1c0WTlPc3A3dk1vQgotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K";
    // `openssl req -subj /O=dev/O=system:masters/CN=a`, and the same without that group.
    assert!(request(MASTERS).unwrap_err().contains("system:masters group is not allowed"));
    assert!(request(DEVELOPERS).is_ok());
}

#[test]
fn the_changes_of_an_update_do_not_depend_on_lookups() {
    let limits = json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "1"}}]}});
    let full = world()
        .with("/limitranges/ns/l", limits)
        .with("scheduling.k8s.io/priorityclasses//a", json!({"globalDefault": true, "value": 7}))
        .with("node.k8s.io/runtimeclasses//r", json!({"overhead": {"podFixed": {"cpu": "1"}}}))
        .with("/nodes//n", json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "z"}}}));
    let pod = json!({"spec": {"nodeName": "n", "runtimeClassName": "r", "containers": [{"name": "c"}]}});
    let (resource, ctx, old) =
        (GroupResource::new("", "pods"), test_context(User::default()), json!({"spec": {"priority": 3}}));
    for subresource in ["", "status", "resize", "ephemeralcontainers"] {
        let (operation, old) = (Operation::Update, Some(&old));
        let request =
            Request { operation, resource: &resource, subresource, namespace: "ns", name: "x", old, ctx: &ctx };
        let [with, without] = [&full, &world()].map(|world| {
            let mut pod = pod.clone();
            mutate(world, &request, &mut pod).unwrap();
            pod
        });
        assert_eq!((&with, &with["spec"]["priority"]), (&without, &json!(3)), "{subresource}");
    }
}

/// A world in which the objects of one resource cannot be looked up yet.
struct Lagging<'a> {
    world: &'a World,
    resource: &'a str,
    missed: Cell<bool>,
}

impl Lagging<'_> {
    fn answers(&self, resource: &str) -> bool {
        self.missed.set(self.missed.get() || resource == self.resource);
        resource != self.resource
    }
}

impl Snapshot for Lagging<'_> {
    fn get(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.answers(resource).then(|| self.world.get(group, resource, namespace, name)).flatten()
    }

    fn list(&self, group: &str, resource: &str, namespace: &str) -> Vec<Arc<Value>> {
        if self.answers(resource) { self.world.list(group, resource, namespace) } else { Vec::new() }
    }

    fn is_complete(&self) -> bool {
        !self.missed.get()
    }
}

#[test]
fn a_run_with_an_unanswered_lookup_does_not_change_the_result_of_the_next() {
    let class = json!({"metadata": {"name": "a"}, "globalDefault": true, "value": 7, "preemptionPolicy": "Never"});
    let runtime =
        json!({"overhead": {"podFixed": {"cpu": "1"}}, "scheduling": {"tolerations": [{"operator": "Exists"}]}});
    let world = world()
        .with("/serviceaccounts/ns/default", json!({"imagePullSecrets": [{"name": "s"}]}))
        .with("/limitranges/ns/l", json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "1"}}]}}))
        .with("scheduling.k8s.io/priorityclasses//a", class)
        .with("node.k8s.io/runtimeclasses//r", runtime)
        .with("/nodes//n", json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "z"}}}));

    let sent = json!({"spec": {"nodeName": "n", "runtimeClassName": "r", "containers": [{"name": "c"}]}});
    let (pods, ctx, operation) = (GroupResource::new("", "pods"), test_context(User::default()), Operation::Create);
    let request =
        Request { operation, resource: &pods, subresource: "", namespace: "ns", name: "x", old: None, ctx: &ctx };

    let mut expected = sent.clone();
    mutate(&world, &request, &mut expected).unwrap();
    assert_eq!(expected["spec"]["priority"], 7);

    for resource in ["namespaces", "limitranges", "serviceaccounts", "priorityclasses", "runtimeclasses", "nodes"] {
        let (lagging, mut pod) = (Lagging { world: &world, resource, missed: Cell::default() }, sent.clone());
        let _discarded = mutate(&lagging, &request, &mut pod);
        assert!(!lagging.is_complete(), "{resource} are looked up");
        mutate(&world, &request, &mut pod).unwrap();
        assert_eq!(pod, expected, "{resource}");
    }
}
