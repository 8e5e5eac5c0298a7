//! What particular clients and tools expect of the API server.

use crate::guards::HERE;
use crate::proxying::upgrade;
use crate::world::{Api, World, eventually};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::TryStreamExt as _;
use http::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::ProtocolVersion;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;
use xebec_pki::{ClientTls, TlsPolicy, TlsVersion};

async fn admin(world: &World, flags: &[&str]) -> Api {
    world.client(&world.server_with(flags).await, Some("admin"))
}

async fn create_pod(api: &Api) -> Value {
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
    api.create(&format!("{HERE}/pods"), &pod).await
}

#[tokio::test]
async fn a_watch_over_a_websocket_has_one_event_in_each_message() {
    let world = World::new();
    let url = world.server().await;
    let api = world.client(&url, Some("admin"));
    let maps = format!("{HERE}/configmaps");
    api.create(&maps, &json!({"metadata": {"name": "a"}})).await;
    api.create(&maps, &json!({"metadata": {"name": "b"}, "data": {"large": "x\n".repeat(100_000)}})).await;

    let response = upgrade(&world, &url, &format!("{maps}?watch=1"), "websocket").await;
    let stream = TokioIo::new(hyper::upgrade::on(response).await.expect("an upgrade"));
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
    api.delete(&format!("{maps}/a")).await;

    for expected in [["ADDED", "a"], ["ADDED", "b"], ["DELETED", "a"]] {
        let message = socket.try_next().await.expect("a frame").expect("a message");
        let event: Value = serde_json::from_slice(&message.into_data()).expect("one event");
        assert_eq!([&event["type"], &event["object"]["metadata"]["name"]], expected);
    }
}

#[tokio::test]
async fn a_watch_list_as_tables_marks_the_end_of_its_initial_events() {
    let world = World::new();
    let api = admin(&world, &[]).await.with("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");
    let query = "watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    for include in ["Object", "None"] {
        let mut events = api.lines(Method::GET, &format!("{HERE}/pods?{query}&includeObject={include}")).await;
        let bookmark = events.next().await.expect("an event");
        assert_eq!(
            bookmark["object"]["rows"][0]["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
            "true"
        );
    }
}

#[tokio::test]
async fn flags_turn_admission_plugins_on_and_off_and_an_old_eviction_is_accepted() {
    let world = World::new();
    let api =
        admin(&world, &["--disable-admission-plugins=ServiceAccount", "--enable-admission-plugins=AlwaysPullImages"])
            .await;
    let pod = create_pod(&api).await;
    assert_eq!(pod["spec"]["serviceAccountName"], Value::Null);
    assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], "Always");
    assert!(world.startup_error(&["--disable-admission-plugins=NodeRestriction"]).await.contains("NodeRestriction"));

    let eviction = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "p"}});
    api.create(&format!("{HERE}/pods/p/eviction"), &eviction).await;
    assert_eq!(api.get(&format!("{HERE}/pods/p")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_pod_has_one_address_of_each_family() {
    let world = World::new();
    let api = admin(&world, &[]).await;
    world.with_account(&api).await;
    create_pod(&api).await;
    let report = async |first: &str, second: &str| {
        let status = json!({"status": {"podIP": first, "podIPs": [{"ip": first}, {"ip": second}]}});
        api.merge(&format!("{HERE}/pods/p/status"), &status).await
    };

    assert_eq!(report("10.0.0.1", "10.0.0.2").await.0, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(report("10.0.0.1", "fd00::1").await.0, StatusCode::OK);
    assert_eq!(report("10.0.0.2", "10.0.0.1").await.1["status"]["podIPs"], json!([{"ip": "10.0.0.2"}]));
}

#[tokio::test]
async fn only_the_default_token_of_a_pod_is_extended() {
    let world = World::new();
    let api = admin(&world, &[]).await;
    world.with_account(&api).await;
    create_pod(&api).await;

    let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
    for (spec, signed_seconds) in [
        (json!({"expirationSeconds": 3607, "boundObjectRef": pod}), 365 * 24 * 3600),
        (json!({"expirationSeconds": 3607, "boundObjectRef": pod, "audiences": ["vault"]}), 3607),
        (json!({"expirationSeconds": 3600, "boundObjectRef": pod}), 3600),
        (json!({"expirationSeconds": 3607}), 3607),
    ] {
        let issued = api.create(&format!("{HERE}/serviceaccounts/default/token"), &json!({"spec": spec})).await;
        let payload = issued["status"]["token"].as_str().and_then(|token| token.split('.').nth(1)).expect("a JWT");
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).expect("base64")).expect("JSON");
        assert_eq!(claims["exp"], claims["iat"].as_i64().expect("a time") + signed_seconds, "{spec}");
    }
}

#[tokio::test]
async fn events_expire_and_nothing_else_does() {
    let world = World::new();
    let api = admin(&world, &["--event-ttl=300ms"]).await;
    let neighbour = "/registry/events.example.com/things/a";
    world.store(neighbour, "{}".into()).await;

    api.create(
        &format!("{HERE}/events"),
        &json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}}),
    )
    .await;
    eventually("the Event expires", async || api.get(&format!("{HERE}/events/e")).await.0 == StatusCode::NOT_FOUND)
        .await;
    assert!(world.stored(neighbour).await.is_some());
}

#[tokio::test]
async fn a_draining_server_is_not_ready_and_still_serves() {
    let world = World::new();
    let api = admin(&world, &["--shutdown-delay-duration=1h"]).await;
    world.signal_shutdown();
    eventually("it is not ready", async || api.get("/readyz/shutdown").await.0 != StatusCode::OK).await;
    assert_eq!(api.get(HERE).await.0, StatusCode::OK);
}

#[tokio::test]
async fn a_connection_that_was_accepted_before_the_shutdown_gets_its_first_response() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let world = World::new();
    let url = world.server().await;
    let address = url.trim_start_matches("https://");
    let accepted = TcpStream::connect(address).await.expect("a connection");
    // Connections are accepted in their order.
    assert_eq!(world.client(&url, Some("admin")).get("/livez/ping").await.0, StatusCode::OK);

    world.signal_shutdown();
    eventually("the port is closed", async || TcpStream::connect(address).await.is_err()).await;

    let connector = tokio_rustls::TlsConnector::from(xebec_pki::unverified_client_config());
    let mut stream = connector.connect("localhost".try_into().expect("a name"), accepted).await.expect("a handshake");
    stream.write_all(b"GET /livez/ping HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("a request");
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).await.expect("a response");
    assert_eq!(&status_line, b"HTTP/1.1 200");
}

#[tokio::test]
async fn the_listener_has_a_minimum_version_and_certificates_by_name() {
    let world = World::new();
    let sni = format!(
        "--tls-sni-cert-key={},{}:*.example.test",
        world.pki("alice.crt").display(),
        world.pki("alice.key").display()
    );
    let url = world.server_with(&["--tls-min-version=VersionTLS13", &sni]).await;
    let connect = async |config: Arc<rustls::ClientConfig>, name: &'static str| {
        let stream = TcpStream::connect(url.trim_start_matches("https://")).await.expect("a connection");
        tokio_rustls::TlsConnector::from(config).connect(name.try_into().expect("a name"), stream).await
    };

    for (name, file) in [("api.example.test", "alice.crt"), ("example.test", "apiserver.crt")] {
        let (_, session) =
            connect(xebec_pki::unverified_client_config(), name).await.expect("a handshake").into_inner();
        assert_eq!(session.protocol_version(), Some(ProtocolVersion::TLSv1_3));
        assert_eq!(session.peer_certificates(), xebec_pki::read_certificates(&world.pki(file)).ok().as_deref());
    }

    let tls = ClientTls { ca: world.pki("ca.crt"), cert: None, key: None, alpn: Vec::new() };
    let old = xebec_pki::client_config_with(&tls, &TlsPolicy { max: Some(TlsVersion::Tls12), ..TlsPolicy::default() });
    let error = connect(old.expect("a configuration"), "localhost").await.expect_err("a rejection").to_string();
    assert!(error.contains("ProtocolVersion"), "{error}");
}

#[tokio::test]
async fn the_audit_webhook_may_be_plain_http_without_credentials() {
    let world = World::new();
    let receiver = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let flag = |name: &str, content: &Value| {
        std::fs::write(world.pki(name), content.to_string()).expect("written");
        format!("--{name}={}", world.pki(name).display())
    };
    let policy = flag(
        "audit-policy-file",
        &json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}),
    );
    let mut config = json!({
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{}/k8s-audit", receiver.local_addr().expect("bound"))}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": ""}}],
        "users": [{"name": "", "user": {"token": "t"}}],
        "current-context": "x",
    });
    assert!(
        world.startup_error(&[&policy, &flag("audit-webhook-config-file", &config)]).await.contains("only to an https")
    );

    config["users"] = json!([]);
    let flags = [&policy, &flag("audit-webhook-config-file", &config), "--audit-webhook-batch-max-wait=1ms"];
    admin(&world, &flags).await.get(HERE).await;
    let accepted = tokio::time::timeout(crate::world::PATIENCE, receiver.accept()).await.expect("an event");
    let (stream, _) = accepted.expect("a connection");
    let request = BufReader::new(stream).lines().next_line().await.expect("text");
    assert_eq!(request.as_deref(), Some("POST /k8s-audit HTTP/1.1"));
}

#[tokio::test]
async fn runtime_config_takes_resources_out_of_the_api() {
    let world = World::new();
    let api = admin(&world, &["--runtime-config=api/alpha=false,batch/v1=false"]).await;
    let registered = "/apis/apiregistration.k8s.io/v1/apiservices/v1.storage.k8s.io";
    eventually("local APIServices exist", async || api.get(registered).await.0 == StatusCode::OK).await;

    for path in
        ["/apis/batch", "/apis/batch/v1", "/apis/batch/v1/jobs", "/apis/resource.k8s.io/v1alpha3/devicetaintrules"]
    {
        assert_eq!(api.get(path).await.0, StatusCode::NOT_FOUND, "{path}");
    }
    let groups = api.get("/apis").await.1.to_string();
    assert!(groups.contains("apps/v1") && !groups.contains("batch") && !groups.contains("alpha"), "{groups}");
}

#[tokio::test]
async fn the_endpoint_reconciler_and_priority_and_fairness_can_be_off() {
    let world = World::new();
    let api = admin(&world, &["--endpoint-reconciler-type=none", "--enable-priority-and-fairness=false"]).await;

    let service = format!("{HERE}/services/kubernetes");
    eventually("the Service exists", async || api.get(&service).await.0 == StatusCode::OK).await;
    assert_eq!(api.get(&format!("{HERE}/endpoints/kubernetes")).await.0, StatusCode::NOT_FOUND);
    let response = api.send(Method::GET, &service, "application/json", Default::default()).await;
    assert!(!response.headers().contains_key("x-kubernetes-pf-flowschema-uid"));
}

#[tokio::test]
async fn cluster_ips_come_from_further_service_cidrs_until_those_are_deleted() {
    let world = World::new();
    let api = admin(&world, &["--service-cluster-ip-range=10.96.0.0/30"]).await;
    let cidrs = "/apis/networking.k8s.io/v1/servicecidrs";
    let services = format!("{HERE}/services");
    let service =
        |name: &str, ip: &str| json!({"metadata": {"name": name}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}});
    let default = async || api.get(&format!("{cidrs}/kubernetes")).await.1;
    eventually("the default is ready", async || default().await["status"]["conditions"][0]["status"] == "True").await;
    assert_eq!(default().await["spec"]["cidrs"], json!(["10.96.0.0/30"]));

    eventually("the first address is taken", async || api.get(&format!("{services}/kubernetes")).await.0 == 200).await;
    api.create(&services, &service("last", "10.96.0.2")).await;
    eventually("the range is full", async || api.post(&services, &service("any", "")).await.0 == 500).await;
    assert_eq!(api.post(&services, &service("named", "10.97.0.9")).await.0, 422);

    let more = json!({"metadata": {"name": "more", "finalizers": ["a.test/b"]}, "spec": {"cidrs": ["10.97.0.0/24"]}});
    api.create(cidrs, &more).await;
    let of_release_0_2 =
        json!({"status": {"conditions": [{"type": "Ready", "status": "False", "reason": "NotSupported"}]}});
    assert_eq!(api.merge(&format!("{cidrs}/more/status"), &of_release_0_2).await.0, 200);
    let condition = async || api.get(&format!("{cidrs}/more")).await.1["status"]["conditions"][0].clone();
    eventually("it is ready", async || condition().await["status"] == "True").await;
    api.create(&services, &service("named", "10.97.0.9")).await;
    let any = api.create(&services, &service("any", "")).await;
    assert!(any["spec"]["clusterIP"].as_str().is_some_and(|ip| ip.starts_with("10.97.0.")), "{any}");

    api.delete(&format!("{cidrs}/more")).await;
    assert_eq!(api.post(&services, &service("late", "10.97.0.10")).await.0, 422);
    assert_eq!(api.merge(&format!("{services}/named"), &json!({"metadata": {"labels": {"a": "b"}}})).await.0, 200);
}

/// controller-runtime's specs read it as soon as envtest has started.
#[tokio::test]
async fn the_kubernetes_service_exists_once_a_new_server_is_ready() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let (code, service) = api.get("/api/v1/namespaces/default/services/kubernetes").await;
    assert_eq!(code, StatusCode::OK, "{service}");
}
