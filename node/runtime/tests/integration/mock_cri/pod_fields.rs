//! No field of PodSpec is silently ignored: without it, a pod of `pod_fields.yaml` has another effect; or admission rejects it by
//! name; or it is listed here. A field that a new API version adds fails this test, unless it is newer than the oldest
//! supported release: those are alpha, and the API server drops them.

use std::{collections::BTreeSet, fs, path::Path, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{
    certificates::v1beta1::ClusterTrustBundle,
    core::v1::{Container, Pod, Volume},
};
use parking_lot::Mutex;
use serde_json::{Value, from_value, json};
use xebec_api::{
    Release,
    schema::{Field, Type, built_in_schema, releases::field_since},
};
use xebec_node::{cri::CriRuntime, kubelet::Settings, objects::Tokens, runtime::Runtime as _, volumes::Volumes as _};
use xebec_node_core::{
    admit,
    byte_budget::ByteBudget,
    certificate_files::{self, Certificates},
    env, files, labels, pem,
    plan::{self, Desired, Intent, WorkerState},
    pod as spec,
    pod_certificate::{self, Credentials, Requester},
    probe, resize, resolv,
    runtime_features::{HandlerFeatures, RuntimeFeatures},
    security::{self, HostSecurity, Rejection},
    storage_limits,
};
use xebec_proto::cri;

use crate::mock_cri::{Agent, Machine, pod, wait};

/// Fields that the scheduler, the API server or a controller acts on; those that only select a way to the same result
/// (`seLinuxChangePolicy`, `fsGroupChangePolicy`); and those for Windows.
const NOT_THE_NODES: &str = "affinity automountServiceAccountToken nodeName preemptionPolicy schedulerName schedulingGates \
    serviceAccount topologySpreadConstraints volumeClaimTemplate workloadRef apiVersion tolerations seLinuxChangePolicy \
    fsGroupChangePolicy windowsOptions";

/// Fields whose effect needs time or a server that this test lacks.
const OUT_OF_REACH: [&str; 14] = [
    // See the tests of `kubelet::pod_key`.
    "PodCertificateProjection.keyType",
    // See the tests of `dra`.
    "PodSpec.resourceClaims",
    "ResourceRequirements.claims",
    // See `lifecycle` and `images`.
    "Probe.exec",
    "Probe.grpc",
    "Probe.tcpSocket",
    "LifecycleHandler.sleep",
    "LifecycleHandler.tcpSocket",
    "PodSpec.imagePullSecrets",
    // See the tests of `kubelet::http_get` and `volumes`.
    "HTTPGetAction.scheme",
    "Volume.csi",
    // No test mounts NFS.
    "Volume.nfs",
    // See the conformance suite.
    "Probe.httpGet",
    "PodSpec.runtimeClassName",
];

#[derive(Debug, Default, PartialEq)]
struct Effect {
    sandboxes: Vec<cri::PodSandboxConfig>,
    containers: Vec<cri::ContainerConfig>,
    /// Files, requests, the status, and decisions about the future.
    rest: Vec<String>,
}

struct Bench {
    machine: Machine,
    agent: Agent,
    runtime: CriRuntime,
    http_requests: Arc<Mutex<Vec<String>>>,
}

fn security() -> HostSecurity {
    HostSecurity { apparmor: true, selinux: true, ..HostSecurity::default() }
}

impl Bench {
    fn new() -> Self {
        let mut machine = Machine::new();
        machine.objects.config_maps.insert("m".into(), [("k".into(), b"m".into())].into());
        machine.objects.secrets.insert("s".into(), [("k".into(), b"s".into())].into());
        machine.objects.volumes.insert("p-v".into(), from_value(json!({"hostPath": {"path": "/"}})).unwrap());
        fs::write(machine.path("env"), "k='f'").unwrap();
        let agent = machine.start_with(Settings { security: security(), ..machine.settings() });
        Self { runtime: machine.runtime(), machine, agent, http_requests: Arc::default() }
    }

    async fn samples(&self) -> Vec<Value> {
        let listener = tokio::net::TcpListener::bind("127.0.0.3:0").await.unwrap();
        let text = include_str!("pod_fields.yaml")
            .replace("PORT", &listener.local_addr().unwrap().port().to_string())
            .replace("DIR", self.machine.dir.path().to_str().unwrap());
        let requests = self.http_requests.clone();
        let record = move |request: http::request::Parts| async move { requests.lock().push(format!("{request:?}")) };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(record)).into_future());
        from_value(xebec_yaml::read(text.as_bytes()).unwrap().value).unwrap()
    }

    async fn effect(&self, sample: &Value) -> Effect {
        let pod = pod("p", sample.clone());
        if let Err(rejection) = admission(&pod) {
            return Effect { rest: vec![rejection.message], ..Effect::default() };
        }
        let mut effect = Effect::default();
        if self.set_up_volumes(&pod, &mut effect).await {
            self.run(&pod, &mut effect).await;
        }
        effect
    }

    /// Returns whether the kubelet will get past them.
    async fn set_up_volumes(&self, pod: &Pod, effect: &mut Effect) -> bool {
        let objects = &self.machine.objects;
        let values = env::DownwardValues::default();
        effect.rest.push(storage_limits::exist(pod).to_string());
        let mut plain = pod.clone();
        let volumes = plain.spec.get_or_insert_default().volumes.get_or_insert_default();
        for volume in volumes.extract_if(.., |volume| files::has_content(volume) || volume.image.is_some()) {
            let tokens = files::projected_tokens(&volume)
                .into_iter()
                .map(|asked| (asked.clone(), format!("{asked:?}")))
                .collect();
            effect
                .rest
                .push(format!("{:?}", files::volume_files(pod, &volume, objects, &tokens, &values, &mut budget())));
            effect.rest.extend(certificate_effects(pod, &volume));
        }
        let mounts = self.machine.host_volumes().mount(&plain, objects, &Tokens::new(), &values).await;
        effect.rest.push(format!("{mounts:?}"));
        mounts.is_ok()
    }

    async fn run(&self, pod: &Pod, effect: &mut Effect) {
        self.machine.state.lock().images = vec!["app:1".into()];
        self.machine.state.lock().created = 0;
        self.agent.send(pod);
        let current = || self.agent.kubelet.pod("d", "p").unwrap();
        let states = || spec::container_statuses(&current()).map(|status| json!(status.state)).collect::<Vec<_>>();
        let is_stuck = |state: &Value| state["waiting"]["message"].is_string();
        wait(&format!("{} settles", json!(pod.spec)), || {
            spec::phase(&current()) == "Running" || states().iter().any(is_stuck)
        })
        .await;

        effect.rest.extend([format!("{:?}", states()), self.agent.status("p", "/conditions/2/message").to_string()]);
        effect.rest.extend(fs::read_to_string(self.machine.path("kubelet/pods/p/etc-hosts")));
        effect.rest.extend(self.decisions(&current()).await);
        self.agent.delete(pod).await;

        let mut state = self.machine.state.lock();
        effect.rest.push(format!("{:?}", std::mem::take(&mut state.execs)));
        effect.rest.append(&mut self.http_requests.lock());
        for mut sandbox in
            state.sent::<cri::RunPodSandboxRequest>("RunPodSandbox").into_iter().flat_map(|sent| sent.config)
        {
            sandbox.annotations.remove("kubernetes.io/config.seen");
            effect.sandboxes.push(sandbox);
        }
        for mut container in
            state.sent::<cri::CreateContainerRequest>("CreateContainer").into_iter().flat_map(|sent| sent.config)
        {
            // Copies of the spec prove nothing.
            container
                .annotations
                .retain(|name, _| ![labels::PORTS, labels::PRE_STOP, labels::RESOURCES].contains(&name.as_str()));
            effect.containers.push(container);
        }
        state.requests.clear();
    }

    /// What the kubelet would do on another node, or after an exit, a resize or a failed probe.
    async fn decisions(&self, pod: &Pod) -> Vec<String> {
        let container = &spec::spec(pod).containers[0];
        let now = Timestamp::UNIX_EPOCH;
        let mut actual = self.runtime.observe("p").await.unwrap();
        let mut knowledge = WorkerState::default();
        for found in &mut actual.containers {
            found.resources = "{}".into();
            knowledge.verdicts.insert((found.id.clone(), probe::Kind::Liveness), false);
        }
        let service =
            from_value(json!({"metadata": {"namespace": "d"}, "spec": {"clusterIP": "ip", "ports": [{"port": 1}]}}))
                .unwrap();
        vec![
            format!(
                "{:?}",
                (
                    [1, 2].map(|code| spec::restarts(pod, container, code)),
                    spec::is_critical(pod),
                    plan::deadline(pod).is_some()
                )
            ),
            format!("{:?}", plan::plan(&Desired { pod, intent: Intent::Run, now }, &actual, &knowledge).first()),
            format!(
                "{:?}",
                actual.newest(&container.name).map(|found| resize::step(pod, container, found, &knowledge))
            ),
            format!("{:?}", probe::KINDS.map(|kind| kind.of(container).map(|own| probe::Machine::new(kind, own, now)))),
            format!("{:?}", admit::misfit(pod, &Default::default(), &[])),
            format!("{:?}", resolv::for_pod(pod, &[[192, 0, 2, 53].into()], "domain", &Default::default())),
            format!(
                "{:?}",
                env::environment(
                    pod,
                    &Default::default(),
                    &Default::default(),
                    &[&service],
                    &Default::default(),
                    &mut budget()
                )
            ),
        ]
    }
}

fn budget() -> ByteBudget {
    ByteBudget::new(ByteBudget::PROCESS_BYTES_MAX)
}

/// The certificate files of a volume, and its requests.
fn certificate_effects(pod: &Pod, volume: &Volume) -> Vec<String> {
    let bundle = |name: &str| -> Arc<ClusterTrustBundle> {
        let spec = json!({"signerName": "s", "trustBundle": pem::encode("CERTIFICATE", name.as_bytes())});
        Arc::new(from_value(json!({"metadata": {"name": name, "labels": {"k": name}}, "spec": spec})).unwrap())
    };
    let certificates = Certificates {
        bundles: vec![bundle("a"), bundle("b")],
        credentials: vec![Credentials { key: "key".into(), chain: "chain".into() }],
    };

    let mut effects = vec![format!("{:?}", certificate_files::render(pod, volume, &certificates, &mut budget()))];
    for source in certificate_files::pod_certificates(volume) {
        effects.push(pod_certificate::request(pod, source, &Requester::default(), Vec::new()).to_string());
    }
    effects
}

/// All checks that a pod meets on a runtime without optional features.
fn admission(pod: &Pod) -> Result<(), Rejection> {
    security::admit(&security(), pod, &RuntimeFeatures::default())?;
    security::admit_sandbox(pod, HandlerFeatures::default())?;
    spec::containers(pod).try_for_each(|each| admit_container(pod, each))
}

fn admit_container(pod: &Pod, container: &Container) -> Result<(), Rejection> {
    security::admit_container(&security(), pod, container, HandlerFeatures::default())
}

/// Such as `Container.image`. An ephemeral container is converted to a container.
fn field_id(owner: &Type, field: &str) -> String {
    format!("{}.{field}", owner.name.rsplit('.').next().unwrap().replace("EphemeralContainer", "Container"))
}

/// The fields that `value` sets: each one's ID, the JSON pointer of its object, and its name.
fn set_fields(owner: &Type, value: &Value, pointer: &str) -> Vec<(String, String, &'static str)> {
    let mut found = Vec::new();
    for field in owner.json_fields() {
        let Some(own) = value.get(field.name) else { continue };
        found.push((field_id(owner, field.name), pointer.to_owned(), field.name));
        let Some(inner) = field.element_type().filter(|inner| inner.special.is_none()) else { continue };
        found.extend(set_fields(inner, own, &format!("{pointer}/{}", field.name)));
        for (index, item) in own.as_array().into_iter().flatten().enumerate() {
            found.extend(set_fields(inner, item, &format!("{pointer}/{}/{index}", field.name)));
        }
    }
    found
}

/// Whether a pod that sets the field at `path` is rejected with its name. The flag of a step tells a list.
fn is_rejected(path: &[(&str, bool)], sample: Value) -> bool {
    let nest = |value: Value, (name, is_list): &(&str, bool)| json!({"name": "a", *name: if *is_list { json!([value]) } else { value }});
    let Ok(pod) = from_value(json!({"spec": path.iter().rev().fold(sample, nest)})) else { return false };
    let ephemeral = spec::ephemeral_containers(&pod);
    let verdict = admission(&pod).and_then(|()| ephemeral.iter().try_for_each(|each| admit_container(&pod, each)));
    verdict.is_err_and(|rejection| {
        rejection.reason == "UnsupportedField" && rejection.message.contains(path[path.len() - 1].0)
    })
}

/// [`Type::json_fields`] as of the oldest supported release.
fn oldest_fields(owner: &Type) -> Vec<&Field> {
    let mut fields = Vec::new();
    for field in owner.fields.iter().filter(|field| field_since(owner, field) <= Release::OLDEST) {
        match field.element_type() {
            Some(inner) if field.inline => fields.extend(oldest_fields(inner)),
            _ => fields.push(field),
        }
    }
    fields
}

fn ignored_fields(owner: &Type, path: &[(&'static str, bool)], effective: &BTreeSet<String>) -> BTreeSet<String> {
    let mut ignored = BTreeSet::new();
    for field in oldest_fields(owner) {
        let id = field_id(owner, field.name);
        let path = [path, &[(field.name, field.is_list())]].concat();
        let inner = field.element_type().filter(|inner| inner.special.is_none());
        let is_listed = OUT_OF_REACH.contains(&&*id) || NOT_THE_NODES.split_whitespace().any(|name| name == field.name);
        if effective.contains(&id) {
            ignored.extend(inner.into_iter().flat_map(|inner| ignored_fields(inner, &path, effective)));
        } else if !is_listed && !is_rejected(&path, if inner.is_some() { json!({}) } else { json!("a") }) {
            ignored.insert(id);
        }
    }
    ignored
}

#[tokio::test]
async fn every_field_has_an_effect_or_is_rejected_by_name() {
    let pod_spec = built_in_schema().types().iter().find(|found| found.name.ends_with(".PodSpec")).unwrap();
    let bench = Bench::new();
    let mut effective = BTreeSet::new();
    for sample in bench.samples().await {
        let whole = bench.effect(&sample).await;
        assert_eq!(bench.effect(&sample).await, whole, "an effect that varies would make every field look effective");

        // Inner fields first, since one that has an effect proves those around it.
        let fields = set_fields(pod_spec, &sample, "");
        for (id, pointer, name) in fields.iter().rev().cloned() {
            let mut reduced = sample.clone();
            reduced.pointer_mut(&pointer).unwrap().as_object_mut().unwrap().remove(name);
            if !effective.contains(&id) && bench.effect(&reduced).await != whole {
                let around = fields
                    .iter()
                    .filter(|(_, parent, outer)| Path::new(&pointer).starts_with(format!("{parent}/{outer}")));
                effective.extend(around.map(|(outer, ..)| outer.clone()).chain([id]));
            }
        }
    }
    assert_eq!(ignored_fields(pod_spec, &[], &effective), BTreeSet::new());
}
