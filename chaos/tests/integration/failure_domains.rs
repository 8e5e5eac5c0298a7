//! An object that crashes the control loops of every master, in turn, leaves the store and the API up.

use std::{env, fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use http::{Method, Request, header::CONTENT_TYPE};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use xebec_client::{ConnectOptions, Connection};
use xebec_cluster::{Cluster, ClusterSpec, Host, Placement};
use xebec_machine::{files, process, supervision};

const BASE_PORT: u16 = 17540;
const LIMIT: Duration = Duration::from_secs(180);
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const CORE: &str = "/api/v1/namespaces/default";

/// A hollow cluster with crash points, and a client of each master.
struct Rig {
    cluster: Cluster,
    clients: Vec<kube::Client>,
    runtime: Runtime,
    _dir: tempfile::TempDir,
}

impl Rig {
    fn start() -> Result<Self> {
        let mutable = env::var("XEBEC_MUTABLE").context("XEBEC_MUTABLE is not set: run `cargo xtask test`")?;
        let dir = tempfile::tempdir()?;
        let binary = dir.path().join("xebec");
        let settings = "XEBEC_CRASH_POINTS=1 XEBEC_CONTROL_LOOPS_MEMORY_LIMIT_MIB=256";
        files::write_atomically(
            &binary,
            format!("#!/bin/sh\nulimit -c 0\nexport {settings}\nexec '{mutable}' \"$@\"\n"),
            0o755,
        )?;

        let cluster = Cluster::new(ClusterSpec {
            name: "xbcrash".into(),
            dir: dir.path().join("cluster"),
            binary,
            placement: Placement::Loopback { base_port: BASE_PORT },
            workers: 1,
            hollow: Some(1),
        });
        let mut rig = Self { cluster, clients: Vec::new(), runtime: Runtime::new()?, _dir: dir };
        xebec_cluster::up(&rig.cluster)?;

        for host in rig.masters() {
            let options = ConnectOptions {
                kubeconfig: Some(rig.cluster.kubeconfig()),
                servers: vec![host.api_url()],
                http1_only: true,
                ..ConnectOptions::default()
            };
            rig.clients.push(rig.runtime.block_on(async { Connection::open(options).await?.client() })?);
        }
        Ok(rig)
    }

    fn masters(&self) -> Vec<Host> {
        self.cluster.spec.masters()
    }

    fn pids(&self, child: &str) -> Result<Vec<i32>> {
        let pid =
            |host: &Host| self.cluster.component(host).child(child).context(format!("{} has no {child}", host.name));
        self.masters().iter().map(pid).collect()
    }

    fn send(&self, master: usize, method: Method, path: &str, body: Option<Value>) -> Result<String> {
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
        let request = request.body(body.map(|body| body.to_string().into_bytes()).unwrap_or_default())?;
        self.runtime.block_on(self.clients[master].request_text(request)).with_context(|| path.to_owned())
    }

    fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.send(0, Method::GET, path, None)?)?)
    }

    /// Waits for a condition, and writes through every master meanwhile. No write may fail.
    fn write_until(&self, what: &str, condition: impl Fn() -> Result<bool>) -> Result<()> {
        process::wait_for(LIMIT, what, || {
            for master in 0..self.clients.len() {
                let object = json!({"metadata": {"generateName": "write-"}});
                self.send(master, Method::POST, &format!("{CORE}/configmaps"), Some(object))
                    .context("a write failed")?;
            }
            Ok(condition()?.then_some(()))
        })
    }

    fn create_deployment(&self, name: &str) -> Result<()> {
        let deployment = json!({"metadata": {"name": name}, "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod_spec()}}});
        self.send(0, Method::POST, DEPLOYMENTS, Some(deployment)).map(drop)
    }

    fn check_reconciling(&self) -> Result<()> {
        self.create_deployment("ordinary")?;
        self.write_until("an ordinary Deployment to be available", || {
            Ok(self.get(&format!("{DEPLOYMENTS}/ordinary"))?["status"]["availableReplicas"] == 1)
        })
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if let Err(error) = xebec_cluster::down(&self.cluster) {
            eprintln!("cannot clean up: {error:#}");
        }
    }
}

fn pod_spec() -> Value {
    json!({"containers": [{"name": "main", "image": "any"}]})
}

fn only_the_control_loops_restart(object: &str, exit: &str) -> Result<()> {
    let rig = Rig::start()?;
    let servers = [rig.pids("store")?, rig.pids("apiserver")?];

    rig.create_deployment(object)?;
    for (master, host) in rig.masters().iter().enumerate() {
        rig.write_until(&format!("{} to report its control loops", host.name), || {
            let report = supervision::read(&host.dir.join("data"));
            Ok(matches!(&report[..], [child] if child.name == "control-loops" && child.last_exit.contains(exit)))
        })?;
        rig.write_until("the metric", || {
            let metrics = rig.send(master, Method::GET, "/metrics", None)?;
            Ok(metrics.contains("xebec_master_child_restarting{child=\"control-loops\"} 1"))
        })?;
    }

    rig.send(0, Method::DELETE, &format!("{DEPLOYMENTS}/{object}"), None)?;
    rig.check_reconciling()?;
    ensure!(servers == [rig.pids("store")?, rig.pids("apiserver")?], "a store or an API server was restarted");
    Ok(())
}

#[test]
fn an_abort_in_a_controller_on_all_masters_fails_no_write() -> Result<()> {
    only_the_control_loops_restart("crash-by-abort", "SIGABRT")
}

#[test]
fn an_endless_allocation_in_a_controller_on_all_masters_fails_no_write() -> Result<()> {
    only_the_control_loops_restart("crash-by-allocation", "memory limit of 256 MiB")
}

#[test]
fn a_panic_in_a_controller_or_the_scheduler_fails_only_its_object() -> Result<()> {
    let rig = Rig::start()?;
    let loops = rig.pids("control-loops")?;

    let account = format!("{CORE}/serviceaccounts/default");
    rig.write_until("the default ServiceAccount", || Ok(rig.get(&account).is_ok()))?;
    rig.create_deployment("crash-by-panic")?;
    let pod = json!({"metadata": {"name": "crash-by-panic"}, "spec": pod_spec()});
    rig.send(0, Method::POST, &format!("{CORE}/pods"), Some(pod))?;

    for (kind, component) in [("Deployment", "deployment-controller"), ("Pod", "scheduler")] {
        let events = format!("{CORE}/events?fieldSelector=reason=InternalError,involvedObject.kind={kind}");
        let message = format!("{component}: internal error (panic): injected panic");
        rig.write_until(&format!("an Event on the {kind}"), || Ok(rig.get(&events)?.to_string().contains(&message)))?;
    }

    rig.check_reconciling()?;
    ensure!(loops == rig.pids("control-loops")?, "the control loops were restarted");
    Ok(())
}

#[test]
fn a_child_is_restarted_alone_and_all_die_with_the_supervisor() -> Result<()> {
    let rig = Rig::start()?;
    let master = rig.cluster.component(&rig.masters()[0]);
    let supervisor = master.pid().context("m1 does not run")?;

    let mut oom_scores: Vec<i32> = Vec::new();
    for child in ["store", "apiserver", "control-loops"] {
        let before = process::children(supervisor);
        let killed = master.child(child).context(child)?;
        oom_scores.push(fs::read_to_string(format!("/proc/{killed}/oom_score_adj"))?.trim().parse()?);

        process::send(killed, Signal::SIGKILL)?;
        process::wait_for(LIMIT, child, || Ok(master.child(child).filter(|pid| *pid != killed)))?;
        process::wait_for(LIMIT, "m1 to be ready", || Ok(rig.send(0, Method::GET, "/readyz", None).ok()))?;

        let survivors = process::children(supervisor).into_iter().filter(|pid| before.contains(pid));
        ensure!(survivors.count() == 2, "another child was restarted with the {child}");
    }
    ensure!(oom_scores.is_sorted() && oom_scores[2] > 0, "the control loops must die first: {oom_scores:?}");

    let children = process::children(supervisor);
    process::send(supervisor, Signal::SIGKILL)?;
    // A zombie has no command line.
    let is_gone = |pid: &i32| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
    process::wait_for(LIMIT, "the children to exit", || Ok(children.iter().all(is_gone).then_some(())))
}
