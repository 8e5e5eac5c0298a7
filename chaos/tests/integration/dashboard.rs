//! The dashboard's browser tests (`dashboard/tests`), against a reference cluster of their own.

use std::{env, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xebec_cluster::{Cluster, ClusterSpec, Placement};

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

    // What an interrupted run left behind.
    xebec_cluster::down(&cluster)?;
    let result = run_against(&cluster);
    result.and(xebec_cluster::down(&cluster))
}

fn run_against(cluster: &Cluster) -> Result<()> {
    xebec_cluster::install(cluster)?;
    xebec_cluster::up(cluster)?;

    let masters = cluster.spec.masters();
    let pids = masters.iter().filter_map(|host| Some(format!("{}={}", host.name, cluster.component(host).pid()?)));
    let mut npm = Command::new("npm");
    npm.current_dir(Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../dashboard"));
    npm.env("KUBECONFIG", cluster.kubeconfig()).env("MASTER_PIDS", pids.collect::<Vec<_>>().join(","));

    let status = npm.args(["run", "--silent", "test"]).status().context("failed to run npm")?;
    ensure!(status.success(), "`npm test` failed in dashboard/");
    Ok(())
}
