//! `xebec status --hardening`: this machine's files, the flags that its master runs with, and what the API and the kubelets do.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{
    Api, Client, ResourceExt as _,
    api::{ListParams, PostParams},
};
use serde_json::{Value, json};
use xebec_api::url::Url;
use xebec_client::{ConnectOptions, Connection};
use xebec_installer_core::hardening::{self, Finding, State};

use super::output::{OutputFlags, one_line};
use crate::{
    machine::{API_PORT, Machine, config, encryption, url},
    wait::within,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const KUBELETS_AT_ONCE: usize = 32;
/// The permissions that a file must not have.
const PRIVATE: u32 = 0o077;
const READ_ONLY: u32 = 0o022;

pub(super) async fn run(machine: &Machine, output: OutputFlags) -> Result<()> {
    let mut findings = Vec::new();
    if machine.installation.node.is_some() {
        findings.extend(node_files(machine));
    }
    if machine.installation.master.is_some() {
        let client = machine.client().await?;
        findings.extend(master_files(machine)?);
        findings.extend(hardening::check_flags(&json!(machine.running_config()?.args)));
        findings.push(outcome(
            "1.2.1",
            "no anonymous requests",
            within(PROBE_TIMEOUT, anonymous_access(machine)).await,
        ));
        findings.push(outcome("1.2.27", "Secrets are encrypted at rest", unencrypted_secrets(machine).await));
        findings.extend(pod_security(&client).await);
        findings.extend(
            kubelets(&client).await.unwrap_or_else(|error| vec![outcome("4.2", "the kubelets' settings", Err(error))]),
        );
    }

    findings.sort_by_key(Finding::numbers);
    let items: Vec<_> = findings.iter().map(|finding| json!(finding)).collect();
    output.print_items(
        [("CONTROL", "control"), ("STATE", "state"), ("ASKS FOR", "asksFor"), ("DETAIL", "detail")],
        &items,
    );

    let open = findings.iter().filter(|finding| finding.state != State::Pass).count();
    ensure!(open == 0, "{open} of {} checks did not pass; see the hardening page", findings.len());
    Ok(())
}

fn outcome(control: &'static str, asks_for: &'static str, violation: Result<Option<String>>) -> Finding {
    match violation {
        Ok(violation) => Finding::new(control, asks_for, violation),
        Err(error) => Finding { control, asks_for, state: State::Unknown, detail: one_line(&error) },
    }
}

fn master_files(machine: &Machine) -> Result<Vec<Finding>> {
    let mut pki = Vec::new();
    for entry in fs::read_dir(machine.cert_dir())?.chain(fs::read_dir(machine.cert_dir().join("etcd"))?) {
        pki.push(entry?.path());
    }
    let ending_in = |extensions: &[&str]| {
        let is_wanted =
            |path: &&PathBuf| path.extension().is_some_and(|found| extensions.iter().any(|wanted| found == *wanted));
        pki.iter().filter(is_wanted).cloned().collect::<Vec<_>>()
    };

    Ok(vec![
        check_files("1.1.1", "config.yaml is private to root", &[machine.dir.join(config::FILE_NAME)], PRIVATE),
        check_files("1.1.11", "the store's data is private", &[machine.store_dir().join("member")], PRIVATE),
        check_files("1.1.13", "admin.kubeconfig is private to root", &[machine.kubeconfig()], PRIVATE),
        check_files("1.1.20", "only root writes certificates", &ending_in(&["crt"]), READ_ONLY),
        check_files("1.1.21", "keys are private to root", &ending_in(&["key", "json"]), PRIVATE),
    ])
}

fn node_files(machine: &Machine) -> [Finding; 3] {
    let pki = machine.node_dir().join("pki");
    [
        check_files("4.1.5", "the kubelet's key is private to root", &[pki.join("kubelet-client.key")], PRIVATE),
        check_files("4.1.7", "only root writes the CA's file", &[pki.join("ca.crt")], READ_ONLY),
        check_files("4.1.9", "config.yaml is private to root", &[machine.dir.join(config::FILE_NAME)], PRIVATE),
    ]
}

fn check_files(control: &'static str, asks_for: &'static str, paths: &[PathBuf], forbidden: u32) -> Finding {
    outcome(control, asks_for, paths.iter().find_map(|path| file_violation(path, forbidden).transpose()).transpose())
}

fn file_violation(path: &Path, forbidden: u32) -> Result<Option<String>> {
    let found = path.metadata()?;
    let is_safe = found.mode() & forbidden == 0 && found.uid() == 0 && found.gid() == 0;
    Ok((!is_safe).then(|| {
        format!("{} has mode {:o}, and owner {}:{}", path.display(), found.mode() & 0o777, found.uid(), found.gid())
    }))
}

async fn anonymous_access(machine: &Machine) -> Result<Option<String>> {
    let options = ConnectOptions {
        servers: vec![url(machine.installation.address, API_PORT)],
        ca_file: Some(machine.cert_dir().join("ca.crt")),
        component: "cluster".into(),
        ..ConnectOptions::default()
    };
    let request = http::Request::get("/version").body(kube::client::Body::empty())?;
    let status = Connection::open(options).await?.client()?.send(request).await?.status();
    Ok((status != http::StatusCode::UNAUTHORIZED).then(|| "args.apiserver: set anonymous-auth=false".to_owned()))
}

async fn unencrypted_secrets(machine: &Machine) -> Result<Option<String>> {
    let plain = encryption::stored_secrets(machine, String::is_empty).await?;
    Ok(plain.first().map(|first| format!("{} are not, such as {}", plain.len(), first.name)))
}

/// Dry runs in the namespace `default`, which stands for one without labels of its own.
async fn pod_security(client: &Client) -> Vec<Finding> {
    let container = |field: &str, value: Value| json!([{"name": "probe", "image": "probe", field: value}]);
    let probes = [
        ("5.2.2", "no privileged containers", "containers", container("securityContext", json!({"privileged": true}))),
        ("5.2.3", "no pod in the host's PID namespace", "hostPID", json!(true)),
        ("5.2.4", "no pod in the host's IPC namespace", "hostIPC", json!(true)),
        ("5.2.5", "no pod on the host's network", "hostNetwork", json!(true)),
        ("5.2.11", "no hostPath volumes", "volumes", json!([{"name": "host", "hostPath": {"path": "/"}}])),
        ("5.2.12", "no host ports", "containers", container("ports", json!([{"containerPort": 80, "hostPort": 80}]))),
    ];

    let mut findings = Vec::new();
    for (control, asks_for, field, value) in probes {
        let mut pod =
            json!({"metadata": {"generateName": "probe-"}, "spec": {"containers": container("args", json!([]))}});
        pod["spec"][field] = value;
        findings.push(outcome(control, asks_for, within(PROBE_TIMEOUT, admission_of(client, pod)).await));
    }
    findings
}

async fn admission_of(client: &Client, pod: Value) -> Result<Option<String>> {
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    match Api::<Pod>::namespaced(client.clone(), "default").create(&dry_run, &serde_json::from_value(pod)?).await {
        Ok(_) => Ok(Some("the namespace default admits it".to_owned())),
        // Any other rejection, as by a quota, proves nothing.
        Err(kube::Error::Api(status)) if status.message.contains("violates PodSecurity") => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn kubelets(client: &Client) -> Result<Vec<Finding>> {
    let read = async |name: &str| {
        let request = http::Request::get(&*Url::node_proxy(name, "configz")).body(Vec::new())?;
        anyhow::Ok(client.request::<Value>(request).await?["kubeletconfig"].clone())
    };

    let nodes = Api::<Node>::all(client.clone()).list_metadata(&ListParams::default()).await?;
    let reads = nodes.iter().map(|node| node.name_any()).map(async |name| {
        let config = within(PROBE_TIMEOUT, read(&name)).await.ok();
        (name, config)
    });
    Ok(hardening::check_kubelets(&stream::iter(reads).buffered(KUBELETS_AT_ONCE).collect::<Vec<_>>().await))
}
