//! Seeded events in the life of a pod.

use std::fs;

use anyhow::Result;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use xebec_cluster::images::{BUSYBOX_IMAGE, PAUSE_IMAGE};
use xebec_machine::process;
use xebec_store_rng::SeededRng;

use crate::{
    api::{self, Api, items, text},
    generate,
    node::{Node, SANDBOX},
};

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Create,
    /// To the first process of a container, or of the sandbox.
    Signal {
        container: String,
        signal: Signal,
    },
    FailProbe {
        container: String,
        probe: &'static str,
    },
    /// Of the ConfigMap, the Secret and the pod's labels.
    Update {
        version: u64,
    },
    /// The other image has the same files.
    ChangeImage {
        container: String,
    },
    Resize {
        container: String,
        resources: Value,
    },
    AddEphemeralContainer {
        target: String,
    },
    ExceedDeadline,
    /// The batch restarts each node's agent once for all its pods.
    RestartAgent,
    Delete,
}

impl Event {
    /// One that applies to `pod` in its present state.
    pub(crate) fn choose(rng: &mut SeededRng, pod: &Value) -> Self {
        let update = Self::Update { version: rng.within(2, 999) };
        let statuses =
            [items(&pod["status"]["initContainerStatuses"]), items(&pod["status"]["containerStatuses"])].concat();
        let is_running = |spec: &&Value| {
            statuses.iter().any(|status| status["name"] == spec["name"] && status["state"]["running"].is_object())
        };
        let running: Vec<&Value> = items(&pod["spec"]["initContainers"])
            .iter()
            .chain(items(&pod["spec"]["containers"]))
            .filter(is_running)
            .collect();
        if running.is_empty() || pod["status"]["phase"] != "Running" {
            return update;
        }

        let spec = *rng.pick(&running);
        let name = || text(&spec["name"]).to_owned();
        let mut choices =
            vec![update.clone(), update, Self::Signal { container: SANDBOX.into(), signal: Signal::SIGKILL }];
        choices.extend(
            [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGKILL]
                .map(|signal| Self::Signal { container: name(), signal }),
        );
        choices.push(Self::ChangeImage { container: name() });
        for probe in ["readinessProbe", "livenessProbe"] {
            if spec[probe].is_object() && spec[probe]["tcpSocket"].is_null() {
                choices.extend(vec![Self::FailProbe { container: name(), probe }; 3]);
            }
        }
        choices.extend(resizes(pod, spec).into_iter().map(|resources| Self::Resize { container: name(), resources }));
        if pod["spec"]["ephemeralContainers"].is_null() {
            choices.push(if rng.percent(50) {
                Self::AddEphemeralContainer { target: name() }
            } else {
                Self::ExceedDeadline
            });
        }
        rng.pick(&choices).clone()
    }

    pub(crate) async fn apply(&self, api: &Api, node: &Node, seed: u64) -> Result<()> {
        let name = node.pod_name(seed);
        let pod = api::path(&format!("pods/{name}"));
        match self {
            Self::Create => create(api, node, seed).await,
            Self::Signal { container, signal } => {
                let instances = node.instances(seed).await?;
                // A container that runs on one node only has been reported.
                let pid =
                    instances.iter().find(|instance| instance.name == *container).and_then(|instance| instance.pid);
                pid.map_or(Ok(()), |pid| process::send(pid, *signal))
            }
            Self::FailProbe { container, probe } => {
                let file = node.pod_dir(seed).join(format!("journal/{container}.{probe}"));
                if file.exists() {
                    fs::remove_file(file)?;
                }
                Ok(())
            }
            Self::Update { version } => {
                for object in generate::config_objects(&name, *version) {
                    api.apply(&object).await?;
                }
                api.patch(&pod, &json!({"metadata": {"labels": {"version": version.to_string()}}})).await
            }
            Self::ChangeImage { container } => {
                api.patch(&pod, &container_patch(container, "image", &json!(PAUSE_IMAGE))).await
            }
            Self::Resize { container, resources } => {
                api.patch(&format!("{pod}/resize"), &container_patch(container, "resources", resources)).await
            }
            Self::AddEphemeralContainer { target } => {
                // SIGTERM races with the SIGKILL that the target's exit causes, so both give one code.
                let command = ["sh", "-c", "trap 'exit 137' TERM; sleep 86400 & wait"];
                let container =
                    json!({"name": "debug", "image": BUSYBOX_IMAGE, "command": command, "targetContainerName": target});
                api.patch(&format!("{pod}/ephemeralcontainers"), &json!({"spec": {"ephemeralContainers": [container]}}))
                    .await
            }
            Self::ExceedDeadline => api.patch(&pod, &json!({"spec": {"activeDeadlineSeconds": 1}})).await,
            Self::RestartAgent => Ok(()),
            Self::Delete => api.delete(&pod).await,
        }
    }
}

/// New resources that keep the pod's QoS class. None exceeds the node, since the API server would reject that.
fn resizes(pod: &Value, container: &Value) -> Vec<Value> {
    let resources = &container["resources"];
    if pod["status"]["qosClass"] == "Guaranteed" {
        let sizes = [json!({"cpu": "60m", "memory": "96Mi"}), json!({"cpu": "70m"})];
        sizes.map(|size| json!({"requests": size, "limits": size})).into()
    } else if resources["limits"]["cpu"].is_string() {
        vec![
            json!({"limits": {"cpu": "700m"}}),
            json!({"limits": {"memory": "128Mi"}}),
            json!({"limits": {"memory": "48Mi"}}),
        ]
    } else if resources["requests"].is_object() {
        vec![json!({"requests": {"cpu": "9m"}}), json!({"requests": {"cpu": "20m"}})]
    } else {
        Vec::new()
    }
}

fn container_patch(name: &str, field: &str, value: &Value) -> Value {
    let list = if name.starts_with("main") { "containers" } else { "initContainers" };
    json!({"spec": {list: [{"name": name, field: value}]}})
}

async fn create(api: &Api, node: &Node, seed: u64) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = node.pod_dir(seed);
    for name in generate::HOST_DIRS {
        fs::create_dir_all(dir.join(name))?;
    }
    // The containers run as various users.
    fs::write(dir.join("journal/log"), "")?;
    for (path, mode) in [("journal", 0o777), ("journal/log", 0o666)] {
        fs::set_permissions(dir.join(path), fs::Permissions::from_mode(mode))?;
    }

    let target = generate::Target { name: &node.pod_name(seed), node: &node.host.name, dir: &dir };
    for object in generate::objects(seed, &target) {
        api.apply(&object).await?;
    }
    Ok(())
}
