//! The dashboard's browser tests (`dashboard/tests`), against a reference cluster of their own.

use std::{env, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xebec_cluster::{Cluster, ClusterSpec, Host, Placement, network};

/// The browser's network namespace. Chromium aborts its requests whenever a link comes or goes in the one that it runs in, and
/// other tests' links do in the machine's.
const BROWSER_NAMESPACE: &str = "xbtest-browser";

#[test]
fn the_browser_tests_pass() -> Result<()> {
    let binary = env::var_os("XEBEC_BINARY").context("XEBEC_BINARY is not set: run `cargo xtask dashboard`")?;
    let cluster = Cluster::new(ClusterSpec {
        name: "xbtest".into(),
        dir: "/var/lib/xebec/test".into(),
        binary: binary.into(),
        placement: Placement::Namespaces { subnet: 1 },
        workers: 2,
        hollow: None,
    });

    let unused = cluster.spec.worker(cluster.spec.workers + 1);
    let browser = Host { network_namespace: Some(BROWSER_NAMESPACE.into()), ..unused };
    let remove_all = || network::remove_host(&cluster.spec, &browser).and(xebec_cluster::down(&cluster));

    // What an interrupted run left behind.
    remove_all()?;
    let result = run_against(&cluster, &browser);
    result.and(remove_all())
}

fn run_against(cluster: &Cluster, browser: &Host) -> Result<()> {
    xebec_cluster::install(cluster)?;
    xebec_cluster::up(cluster)?;
    network::ensure_host(&cluster.spec, browser)?;

    let masters = cluster.spec.masters();
    let pids = masters.iter().filter_map(|host| Some(format!("{}={}", host.name, cluster.component(host).pid()?)));
    let mut npm = Command::new("ip");
    npm.args(["netns", "exec", BROWSER_NAMESPACE, "npm"]);
    npm.current_dir(Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../dashboard"));
    npm.env("KUBECONFIG", cluster.kubeconfig()).env("MASTER_PIDS", pids.collect::<Vec<_>>().join(","));

    let status = npm.args(["run", "--silent", "test"]).status().context("failed to run npm")?;
    ensure!(status.success(), "`npm test` failed in dashboard/");
    Ok(())
}
