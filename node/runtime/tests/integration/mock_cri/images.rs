//! Image pulls and garbage collection.

use std::{path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use parking_lot::Mutex;
use serde_json::{Value, json};
use xebec_node::{
    credentials::NodeCredentials,
    kubelet::{Clock, ImageCollector, Settings},
    objects::{ObjectError, ObjectSource, Tokens},
};
use xebec_node_core::{
    env::Objects,
    eviction::{Policy, Signal, Threshold},
    files::ProjectedToken,
    pod::service_account_name,
};

use crate::mock_cri::{Machine, pod, recorder, wait};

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
async fn a_missing_pull_secret_is_reported_only_if_the_pull_fails() {
    let machine = Machine::new();
    machine.state.lock().passwords.insert(PRIVATE.into(), "right".into());
    let (recorder, events) = recorder();
    let agent = machine.start_with(Settings { recorder: Some(recorder), ..machine.settings() });
    let pods_with = |reason: &str| -> Vec<Value> {
        let events = events.lock();
        events
            .iter()
            .filter(|event| event["reason"] == reason)
            .map(|event| event["involvedObject"]["name"].clone())
            .collect()
    };

    agent.send(&pod("public", json!({"imagePullSecrets": [{"name": "absent"}]})));
    wait("the public image's container starts", || !pods_with("Started").is_empty()).await;
    agent.send(&pod("private", private(&["absent"])));
    wait("the secret is reported", || !pods_with("FailedToRetrieveImagePullSecret").is_empty()).await;

    assert_eq!(pods_with("FailedToRetrieveImagePullSecret"), ["private"]);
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

/// ServiceAccounts whose UID is their name.
struct Accounts;

#[async_trait]
impl ObjectSource for Accounts {
    async fn objects(&self, _: &Pod) -> Result<Objects, ObjectError> {
        Ok(Objects::default())
    }

    async fn tokens(&self, _: &Pod) -> Result<Tokens, ObjectError> {
        Ok(Tokens::new())
    }

    async fn service_account(&self, pod: &Pod) -> Result<ServiceAccount, ObjectError> {
        Ok(serde_json::from_value(json!({"metadata": {"uid": service_account_name(pod)}})).unwrap())
    }

    async fn token(&self, pod: &Pod, projection: &ProjectedToken) -> Result<String, ObjectError> {
        Ok(format!("{}-for-{}", service_account_name(pod).unwrap(), projection.audience))
    }
}

/// A provider that has the right password only for the token of the account `owner`.
fn token_provider(machine: &Machine) -> NodeCredentials {
    let script = r#"case "$(cat)" in *owner-for-registry*) password=right;; *) password=wrong;; esac
        printf '{"cacheKeyType": "Global", "auth": {"docker.io": {"password": "%s"}}}' "$password""#;
    let provider = json!({"name": "sh", "args": ["-c", script], "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
        "matchImages": ["docker.io"], "defaultCacheDuration": "1h", "tokenAttributes":
            {"serviceAccountTokenAudience": "registry", "cacheType": "ServiceAccount", "requireServiceAccount": true}});
    let config =
        json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});

    std::fs::write(machine.path("providers.json"), config.to_string()).unwrap();
    NodeCredentials::default().with_providers(&machine.path("providers.json"), Path::new("/bin")).unwrap()
}

#[tokio::test]
async fn an_image_that_was_pulled_for_a_service_account_is_for_that_account_only() {
    let mut machine = Machine::new();
    machine.source = Some(Arc::new(Accounts));
    machine.state.lock().passwords.insert(PRIVATE.into(), "right".into());
    let start = || machine.start_with(Settings { credentials: token_provider(&machine), ..machine.settings() });
    let of = |account: &str| json!({"serviceAccountName": account, "containers": [{"image": PRIVATE}]});
    start().run(&pod("first", of("owner"))).await;

    let restarted = start();
    restarted.run(&pod("second", of("owner"))).await;
    assert_eq!(machine.state.lock().pulls.len(), 1, "the same account needs no pull");

    for (name, account) in [("stranger", "another"), ("anonymous", "")] {
        restarted.send(&pod(name, of(account)));
        restarted.expect(name, WAITING, "ImagePullBackOff").await;
    }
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
