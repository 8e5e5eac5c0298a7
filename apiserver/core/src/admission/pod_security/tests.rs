use serde_json::json;
use xebec_api::{GroupResource, GroupVersionKind, GroupVersionResource};

use super::super::test_world::World;
use super::super::{Options, Request, Target};
use super::*;
use crate::context::{User, test_context};

fn namespace(labels: &[(&str, &str)]) -> Value {
    let labels: Value =
        labels.iter().map(|(key, value)| (format!("pod-security.kubernetes.io/{key}"), *value)).collect();
    json!({"metadata": {"name": "ns", "labels": labels}})
}

fn world(labels: &[(&str, &str)]) -> World {
    World::default().with("/namespaces//ns", namespace(labels))
}

fn pod(context: Value) -> Value {
    json!({"kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i", "securityContext": context}]}})
}

/// The warnings of an admitted write to `group/resource/subresource`, or the message of a rejected one.
fn admit(
    plugin: &PodSecurity,
    world: &World,
    path: &str,
    object: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, String> {
    let [group, name, subresource] = path.split('/').collect::<Vec<_>>()[..] else { panic!("{path}") };
    let target = Target { resource: GroupVersionResource::new(group, "v1", name), kind: GroupVersionKind::default() };
    let (resource, ctx) = (GroupResource::new(group, name), test_context(User::new("ada", &[])));
    let operation = if old.is_some() { Operation::Update } else { Operation::Create };
    let request = Request { operation, resource: &resource, subresource, namespace: "ns", name: "p", old, ctx: &ctx };
    let (options, recorder) = (crate::request::WriteOptions::default(), crate::Recorder::default());
    let attributes = Attributes::new(request, &target, Options::Write(&options), &recorder);
    plugin.validate(world, &attributes, object).map(|()| recorder.warnings()).map_err(|status| status.message)
}

#[test]
fn restricted_names_every_failed_control_and_admits_a_compliant_pod() {
    let create =
        |pod: &Value| admit(&PodSecurity::default(), &world(&[("enforce", "restricted")]), "/pods/", pod, None);
    let expected = [
        r#"pods "p" is forbidden: violates PodSecurity "restricted:latest": privileged (container "c" must not set securityContext.privileged=true)"#,
        r#"allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false)"#,
        r#"unrestricted capabilities (container "c" must set securityContext.capabilities.drop=["ALL"])"#,
        r#"runAsNonRoot != true (pod or container "c" must set securityContext.runAsNonRoot=true)"#,
        r#"seccompProfile (pod or container "c" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#,
    ];
    assert_eq!(create(&pod(json!({"privileged": true}))), Err(expected.join(", ")));
    let compliant = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
        "runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    assert_eq!(create(&pod(compliant)), Ok(Vec::new()));
}

#[test]
fn baseline_has_each_control_from_its_version_on() {
    let context = |context: Value| json!({"containers": [{"name": "c", "securityContext": context}]});
    let sysctl = |name: &str| json!({"securityContext": {"sysctls": [{"name": name}]}});
    let probe = json!({"containers": [{"name": "c", "livenessProbe": {"tcpSocket": {"host": "h"}}}]});
    for (spec, minor, reasons) in [
        (json!({"hostPID": true}), None, "host namespaces"),
        (json!({"volumes": [{"name": "v", "hostPath": {}}]}), None, "hostPath volumes"),
        (json!({"initContainers": [{"name": "c", "ports": [{"hostPort": 80}]}]}), None, "hostPort"),
        (context(json!({"capabilities": {"add": ["CHOWN", "SYS_ADMIN"]}})), None, "non-default capabilities"),
        (context(json!({"appArmorProfile": {"type": "Unconfined"}})), None, "forbidden AppArmor profile"),
        (context(json!({"seccompProfile": {"type": "Unconfined"}})), None, "seccompProfile"),
        (context(json!({"seLinuxOptions": {"type": "container_engine_t"}})), Some(30), "seLinuxOptions"),
        (context(json!({"seLinuxOptions": {"type": "container_engine_t"}})), Some(31), ""),
        (context(json!({"procMount": "Unmasked"})), None, "procMount"),
        (context(json!({"windowsOptions": {"hostProcess": true}})), None, "hostProcess"),
        (sysctl("net.ipv4.tcp_rmem"), Some(31), "forbidden sysctls"),
        (sysctl("net.ipv4.tcp_rmem"), None, ""),
        (probe.clone(), Some(33), ""),
        (probe, Some(34), "probe or lifecycle host"),
    ] {
        let found = violations(&json!({"spec": spec}), Standard { level: policy::Level::Baseline, minor });
        assert_eq!(found.into_iter().map(|one| one.reason).collect::<String>(), reasons, "{spec}");
    }
}

#[test]
fn no_standard_is_later_than_the_clusters_release() {
    let template = json!({"spec": {"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_notsent_lowat"}]}}});
    for (minor, release, is_allowed) in [
        (None, Release::NEWEST, true),
        (Some(37), Release::NEWEST, true),
        (Some(36), Release::NEWEST, false),
        (None, Release::OLDEST, false),
        (Some(37), Release::OLDEST, false),
    ] {
        let standard = Standard { level: Level::Baseline, minor };
        assert_eq!(violated(&template, standard, release).is_none(), is_allowed, "{standard} in {release}");
    }
}

#[test]
fn workloads_get_a_warning_and_running_pods_only_new_code_checked() {
    let (plugin, world, bad) =
        (PodSecurity::default(), world(&[("enforce", "baseline")]), pod(json!({"privileged": true})));
    let deployment = json!({"kind": "Deployment", "spec": {"template": bad}});
    let warnings = admit(&plugin, &world, "apps/deployments/", &deployment, None).unwrap();
    assert!(
        matches!(&warnings[..], [one] if one.starts_with("would violate PodSecurity \"baseline:latest\": privileged"))
    );
    assert_eq!(admit(&plugin, &world, "/pods/", &bad, Some(&bad)), Ok(Vec::new()));
    let (good, mut debugged) = (pod(json!({})), pod(json!({})));
    debugged["spec"]["ephemeralContainers"] = bad["spec"]["containers"].clone();
    assert!(admit(&plugin, &world, "/pods/ephemeralcontainers", &debugged, Some(&good)).is_err());
}

#[test]
fn relabelling_a_namespace_validates_labels_and_warns_of_its_pods() {
    let bad = pod(json!({"privileged": true}));
    let world = world(&[]).with("/pods/ns/a", bad.clone()).with("/pods/ns/b", bad);
    let relabel =
        |labels| admit(&PodSecurity::default(), &world, "/namespaces/", &namespace(labels), Some(&namespace(&[])));
    assert!(
        relabel(&[("enforce", "basline")]).unwrap_err().contains("must be one of privileged, baseline, restricted")
    );
    assert!(relabel(&[("warn-version", "v1.07")]).unwrap_err().contains("must be \"latest\" or \"v1.x\""));
    let heading = r#"existing pods in namespace "ns" violate the new PodSecurity enforce level "baseline:latest""#;
    assert_eq!(relabel(&[("enforce", "baseline")]).unwrap(), [heading, "p (and 1 other pod): privileged"]);
}

#[test]
fn the_configuration_sets_defaults_and_exemptions() {
    let is_admitted = |exemptions: Value, labels: &[(&str, &str)]| {
        let configuration = json!({"apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": "baseline"}, "exemptions": exemptions});
        let mut bad = pod(json!({"privileged": true}));
        bad["spec"]["runtimeClassName"] = "sandbox".into();
        admit(&PodSecurity::from_document(&configuration).unwrap(), &world(labels), "/pods/", &bad, None).is_ok()
    };
    assert!(!is_admitted(json!({"usernames": ["bob"]}), &[]));
    assert!(is_admitted(json!({}), &[("enforce", "privileged")]));
    for exemptions in
        [json!({"usernames": ["ada"]}), json!({"namespaces": ["ns"]}), json!({"runtimeClasses": ["sandbox"]})]
    {
        assert!(is_admitted(exemptions, &[]));
    }
}
