//! The features that a runtime may lack.

use serde_json::{Value, json};
use xebec_proto::cri;

use crate::mock_cri::{Machine, pod};

fn mounting(volume: Value, recursive: Option<&str>) -> Value {
    let mount = json!({"name": "v", "mountPath": "v", "readOnly": true, "recursiveReadOnly": recursive});
    json!({"volumes": [volume], "containers": [{"volumeMounts": [mount]}]})
}

#[tokio::test]
async fn a_runtime_with_all_features_gets_their_fields() {
    let machine = Machine::new();
    let features = Some(cri::RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces: true });
    machine.state.lock().runtime_handlers = vec![cri::RuntimeHandler { name: String::new(), features }];
    machine.state.lock().features = Some(cri::RuntimeFeatures { supplemental_groups_policy: true });
    let mut spec = mounting(json!({"name": "v", "emptyDir": {}}), Some("IfPossible"));
    spec["hostUsers"] = false.into();
    spec["securityContext"] = json!({"supplementalGroupsPolicy": "Strict"});
    machine.start().run(&pod("first", spec)).await;

    let first = machine.container("first");
    assert!(first.mounts[0].recursive_read_only && first.mounts[0].container_path == "/v");
    assert_eq!(
        first.linux.unwrap().security_context.unwrap().supplemental_groups_policy(),
        cri::SupplementalGroupsPolicy::Strict
    );

    // Another agent, which has not heard of the first pod, gives out other IDs.
    let mut spec = mounting(json!({"name": "v", "image": {"reference": "model:1"}}), None);
    spec["hostUsers"] = false.into();
    machine.start().run(&pod("second", spec)).await;

    let sandbox = machine.state.lock().sent::<cri::RunPodSandboxRequest>("RunPodSandbox").remove(1).config.unwrap();
    let container =
        machine.state.lock().sent::<cri::CreateContainerRequest>("CreateContainer").remove(1).config.unwrap();
    let namespaces = sandbox.linux.unwrap().security_context.unwrap().namespace_options;
    assert_eq!(container.linux.unwrap().security_context.unwrap().namespace_options, namespaces);
    let ids = namespaces.unwrap().userns_options.unwrap().uids;
    assert_eq!(ids, [cri::IdMapping { host_id: 131_072, container_id: 0, length: 65_536 }]);
    let mount = container.mounts[0].clone();
    assert_eq!((mount.uid_mappings, &*mount.image.unwrap().image), (ids, "id-model:1"));
}

#[tokio::test]
async fn a_runtime_that_would_ignore_a_field_does_not_get_the_container() {
    let machine = Machine::new();
    machine.state.lock().name = "containerd".into();
    let agent = machine.start();
    agent.send(&pod("users", json!({"hostUsers": false})));
    agent.send(&pod("groups", json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}})));
    agent.send(&pod("recursive", mounting(json!({"name": "v", "emptyDir": {}}), Some("Enabled"))));
    agent.send(&pod("image", mounting(json!({"name": "v", "image": {"reference": "model:1"}}), None)));

    agent.expect("groups", "/reason", "SupplementalGroupsPolicyNotSupported").await;
    for name in ["recursive", "image"] {
        agent.expect(name, "/containerStatuses/0/state/waiting/reason", "CreateContainerConfigError").await;
    }
    let state = machine.state.lock();
    assert!(state.created == 0 && !state.sandboxes.contains_key("users"));
}
