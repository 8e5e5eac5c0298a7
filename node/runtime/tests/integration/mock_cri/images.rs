//! Image pulls and garbage collection.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use xebec_node::{
    credentials::NodeCredentials,
    kubelet::{Clock, ImageCollector, Settings},
};
use xebec_node_core::eviction::{Policy, Signal, Threshold};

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
    machine.start().run(&pod("owner", private(&["absent", "old", "new"]))).await;
    assert_eq!(machine.state.lock().pulls.len(), 2);

    let restarted = machine.start();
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
    machine.start_with(Settings { credentials, ..machine.settings() }).run(&pod("p", private(&[]))).await;
    assert_eq!(machine.state.lock().pulls.len(), 1);
}

#[tokio::test]
async fn pulls_are_limited_in_number() {
    let machine = Machine::new();
    machine.state.lock().stalled.push("PullImage");
    let agent = machine.start_with(Settings { parallel_pulls_max: Some(1), ..machine.settings() });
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

#[tokio::test]
async fn the_status_says_why_an_image_is_missing() {
    let machine = Machine::new();
    machine.state.lock().passwords.insert("private:latest".into(), "secret".into());
    let agent = machine.start();
    for (image, policy, reason) in [
        ("Upper", "Always", "InvalidImageName"),
        ("absent", "Never", "ErrImageNeverPull"),
        ("private", "Always", "ImagePullBackOff"),
    ] {
        agent.send(&pod(image, json!({"containers": [{"image": image, "imagePullPolicy": policy}]})));
        agent.expect(image, "/containerStatuses/0/state/waiting/reason", reason).await;
    }

    let message = "Back-off pulling image \"private\": ErrImagePull: 401 Unauthorized";
    agent.expect("private", "/containerStatuses/0/state/waiting/message", message).await;
    assert_eq!(agent.status("absent", "/containerStatuses/0/state/waiting/reason"), "ErrImageNeverPull");
    assert!(machine.state.lock().pulls[0].sandbox_config.is_some());
}

#[tokio::test]
async fn disk_pressure_frees_what_ended_pods_have_and_spares_the_images_of_pods_not_synced_yet() {
    let machine = Machine::new();
    machine.start().run(&pod("unsynced", json!({}))).await;
    let agent = machine.start();
    agent.send(&pod(
        "ended",
        json!({"restartPolicy": "Never", "containers": [{"image": "job:1", "command": ["missing"]}]}),
    ));
    agent.expect("ended", "/phase", "Failed").await;

    let policy = Policy { hard: [(Signal::NodeFsBytes, Threshold::Bytes(1e18))].into(), ..Policy::default() };
    tokio::spawn(xebec_node::kubelet::evict_under_pressure(agent.kubelet.clone(), policy));
    let removed = || machine.state.lock().sent::<xebec_proto::cri::RemoveImageRequest>("RemoveImage");
    super::wait("an image is removed", || !removed().is_empty()).await;
    assert_eq!(removed().remove(0).image.unwrap().image, "id-job:1");
}

/// The machine's clock, ahead by a time that the test sets.
#[derive(Default)]
struct ClockAhead(Mutex<Duration>);

impl Clock for ClockAhead {
    fn now(&self) -> Timestamp {
        Timestamp::now() + *self.0.lock()
    }
}

#[tokio::test]
async fn only_an_image_that_stays_unused_for_the_maximum_age_is_removed() {
    let machine = Machine::new();
    machine.state.lock().images.extend(["old:1", "pause:1"].map(String::from));
    let clock = Arc::new(ClockAhead::default());
    let agent = machine.start_with(Settings { clock: clock.clone(), ..machine.settings() });
    agent.run(&pod("p", json!({}))).await;

    let mut collector = ImageCollector::new(None, Some(Duration::from_hours(1)), "pause:1".into());
    collector.collect(&agent.kubelet).await.unwrap();
    machine.state.lock().images.push("new:1".into());
    *clock.0.lock() = Duration::from_hours(2);
    collector.collect(&agent.kubelet).await.unwrap();

    let removed = machine.state.lock().sent::<xebec_proto::cri::RemoveImageRequest>("RemoveImage");
    assert_eq!(removed.into_iter().map(|request| request.image.unwrap().image).collect::<Vec<_>>(), ["id-old:1"]);
}
