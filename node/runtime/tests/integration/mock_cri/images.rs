//! Image pulls.

use serde_json::{Value, json};
use xebec_node::{credentials::NodeCredentials, kubelet::Options};

use crate::mock_cri::{Machine, pod, wait};

const PRIVATE: &str = "me/private:1";
const WAITING: &str = "/containerStatuses/0/state/waiting/reason";

fn private(secrets: &[&str]) -> Value {
    let secrets: Vec<Value> = secrets.iter().map(|name| json!({"name": name})).collect();
    json!({"imagePullSecrets": secrets, "containers": [{"name": "c", "image": PRIVATE}]})
}

#[tokio::test]
async fn every_pull_secret_is_tried_and_the_image_stays_private() {
    let mut machine = Machine::new();
    machine.state.lock().passwords.insert(PRIVATE.into(), "right".into());
    for (name, key, document) in [
        ("old", ".dockerconfigjson", json!({"auths": {"docker.io": {"username": "u", "password": "wrong"}}})),
        ("new", ".dockercfg", json!({"https://index.docker.io/v1/": {"username": "u", "password": "right"}})),
    ] {
        machine.objects.secrets.insert(name.into(), [(key.to_owned(), document.to_string().into_bytes())].into());
    }
    machine.start(Options::default()).run(&pod("owner", private(&["absent", "old", "new"]))).await;
    assert_eq!(machine.state.lock().pulls.len(), 2);

    let restarted = machine.start(Options::default());
    restarted.run(&pod("colleague", private(&["new"]))).await;
    assert_eq!(machine.state.lock().pulls.len(), 2, "the same credentials need no pull");
    restarted.send(&pod("stranger", private(&[])));
    restarted.expect("stranger", WAITING, "ImagePullBackOff").await;
}

#[tokio::test]
async fn the_nodes_credentials_serve_every_pod() {
    let machine = Machine::new();
    machine.state.lock().passwords.insert(PRIVATE.into(), "right".into());
    std::fs::write(machine.path("config.json"), r#"{"auths": {"docker.io": {"password": "right"}}}"#).unwrap();
    let credentials = NodeCredentials::from_file(machine.path("config.json"));
    machine.start(Options { credentials, ..Options::default() }).run(&pod("p", private(&[]))).await;
    assert_eq!(machine.state.lock().pulls.len(), 1);
}

#[tokio::test]
async fn pulls_are_limited_in_number() {
    let machine = Machine::new();
    machine.state.lock().stalled.push("PullImage");
    let agent = machine.start(Options { parallel_pulls_max: Some(1), ..Options::default() });
    let pods = ["a", "b"].map(|name| pod(name, json!({"containers": [{"name": "c", "image": name}]})));
    agent.send(&pods[0]);
    wait("the first pull begins", || machine.state.lock().waiting.len() == 1).await;
    agent.send(&pods[1]);
    agent.expect("b", "/podIP", "127.0.0.1").await;
    machine.state.lock().images.push("app:1".into());
    agent.run(&pod("cached", json!({}))).await;
    assert_eq!(machine.state.lock().waiting.len(), 1);
    machine.state.lock().stalled.clear();
    agent.expect("b", "/phase", "Running").await;
}
