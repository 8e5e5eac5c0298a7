//! `cargo xtask operator`: the controller-runtime operator of `examples/operator` keeps working while masters are killed.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use xebec_machine::{preflight, shell};

use super::{cluster::IsolatedCluster, oci::Store, programs};
use crate::{
    build::{self, Need, Profile},
    wait,
};

/// The operator's Go module, relative to the checkout.
pub const MODULE: &str = "examples/operator";
/// Time for the operator to work again after a kill. Its own leader election takes 15 s.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// The leader and each replica's restart count: a replica that loses its Lease exits.
const REPLICAS: [&str; 4] = [
    "get",
    "lease,pods",
    "--namespace=greeter",
    "--output=jsonpath={.items[*].spec.holderIdentity} {.items[*].status.containerStatuses[*].restartCount}",
];

/// Builds the operator, runs it in a reference cluster of its own, and removes the cluster.
pub fn run() -> Result<()> {
    ensure!(preflight::is_root(), "the operator runs in a container, which needs root");
    build::install_missing(Need::Cluster)?;
    IsolatedCluster::check_no_other()?;

    let dir = std::path::absolute(build::cache_dir().join("operator"))?;
    let images = build_image(&dir)?;
    let trial = Trial { cluster: IsolatedCluster::new(build::xebec(Profile::Release)?), kubectl: programs::kubectl()? };

    let result = trial.cluster.up().and_then(|()| {
        let _registries = trial.cluster.start_registries(&images, &dir)?;
        trial.install(&dir)?;
        trial.kill_masters()?;
        trial.kill_operator()
    });
    result.and(trial.cluster.down())
}

fn build_image(dir: &Path) -> Result<PathBuf> {
    let binary = dir.join("greeter");
    let images = dir.join("images");
    if images.exists() {
        fs::remove_dir_all(&images)?;
    }

    let store = Store::create(&images)?;
    programs::go_build(MODULE, &binary)?;
    let layer = store.layer(|tree| tree.program(&binary, "/greeter"))?;
    store.image("greeter:1", &[&layer], json!({"Entrypoint": ["/greeter"], "User": "65532"}))?;
    Ok(images)
}

struct Trial {
    cluster: IsolatedCluster,
    kubectl: PathBuf,
}

impl Trial {
    fn kubectl(&self, args: &[&str], input: &str) -> Result<String> {
        IsolatedCluster::kubectl(&self.kubectl, args, input)
    }

    fn install(&self, dir: &Path) -> Result<()> {
        let key = dir.join("tls.key");
        let certificate = dir.join("tls.crt");
        let key = key.to_string_lossy();
        let certificate = certificate.to_string_lossy();
        let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=greeter -addext subjectAltName=DNS:greeter.greeter.svc \
            -addext basicConstraints=critical,CA:TRUE";
        let request: Vec<_> = request.split(' ').chain(["-keyout", &key, "-out", &certificate]).collect();
        shell::run("openssl", &request)?;

        let key = shell::run("base64", &["-w0", &key])?;
        let certificate = shell::run("base64", &["-w0", &certificate])?;
        let manifests = fs::read_to_string(build::root().join(MODULE).join("manifests.yaml"))?;
        let manifests =
            manifests.replace("CA_BUNDLE", &certificate).replace("TLS_CRT", &certificate).replace("TLS_KEY", &key);

        self.kubectl(&["apply", "--filename=-"], &manifests)?;
        self.kubectl(&["rollout", "status", "deployment/greeter", "--namespace=greeter", "--timeout=3m"], "")?;
        self.wait_until_working("installed").map(drop)
    }

    /// Kills the leader of the store, then each other master, so that every connection of the operator is cut once.
    fn kill_masters(&self) -> Result<()> {
        let before = self.kubectl(&REPLICAS, "")?;

        let listing = self.cluster.host(&["list"])?;
        let mut masters: Vec<_> = listing.lines().filter(|line| line.starts_with('m')).collect();
        masters.sort_by_key(|line| !line.contains("leads: store"));
        ensure!(
            masters.first().is_some_and(|line| line.contains("leads: store")),
            "the store has no leader: {listing}"
        );

        for name in masters.iter().filter_map(|line| line.split(' ').next()) {
            self.cluster.host(&["kill", name])?;
            let took = self.wait_until_working(&format!("without-{name}"))?;
            println!("{name} killed: defaulted, validated, converted and reconciled after {took:.1?}");
            self.cluster.host(&["start", name])?;
        }

        let after = self.kubectl(&REPLICAS, "")?;
        ensure!(before == after, "the operator's leader or restart counts changed from `{before}` to `{after}`");
        println!("the operator kept its leader, and no replica restarted");
        Ok(())
    }

    fn kill_operator(&self) -> Result<()> {
        let replicas = self.kubectl(&REPLICAS, "")?;
        let (leader, _) = replicas.split_once('_').context("the operator's Lease has no holder")?;
        self.kubectl(&["delete", "pod", leader, "--namespace=greeter"], "")?;
        let took = self.wait_until_working("new-leader")?;
        println!("the operator's leader deleted: another replica reconciled after {took:.1?}");
        Ok(())
    }

    fn wait_until_working(&self, name: &str) -> Result<Duration> {
        let started = Instant::now();
        wait::until("the operator works", RECOVERY_MAX, || self.exercise(name))?;
        Ok(started.elapsed())
    }

    /// Writes a Greeting in the older version, which takes all three webhooks, and reads what the controller made of it.
    fn exercise(&self, name: &str) -> Result<()> {
        let apply = |who: &str| {
            let version = "greeter.example.com/v1alpha1";
            let greeting =
                json!({"apiVersion": version, "kind": "Greeting", "metadata": {"name": name}, "spec": {"who": who}});
            self.kubectl(&["apply", "--server-side", "--filename=-"], &greeting.to_string())
        };

        match apply(" ") {
            Ok(_) => bail!("a blank recipient was accepted"),
            Err(error) if format!("{error:#}").contains("must not be blank") => {}
            Err(error) => return Err(error),
        }

        apply(name)?;
        let text = format!("Hello, {name}!");
        for (kind, template, expected) in [
            ("greetings.v1.greeter.example.com", "{.spec.recipient}", name),
            ("greetings.v1alpha1.greeter.example.com", "{.spec.word} {.status.text}", &format!("Hello {text}")),
            ("configmap", "{.data.text}", &text),
        ] {
            let found = self.kubectl(&["get", kind, name, &format!("--output=jsonpath={template}")], "")?;
            ensure!(found == expected, "{kind} {name} has `{found}`, not `{expected}`");
        }
        Ok(())
    }
}
