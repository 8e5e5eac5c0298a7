//! `cargo xtask dashboard`: the browser tests, against a reference cluster of their own; and the checks of its JavaScript.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xebec_cluster::{Cluster, ClusterSpec, Placement};
use xebec_machine::shell;

use crate::build;

/// Programs, and the Debian package of each.
const NODE: [(&str, &str); 2] = [("node", "nodejs"), ("npm", "npm")];
const BROWSER: [(&str, &str); 2] = [("chromium", "chromium"), ("openssl", "openssl")];

fn install(programs: &[(&str, &'static str)]) -> Result<()> {
    let missing = programs.iter().filter(|(program, _)| shell::find_program(program).is_none());
    build::install(&missing.map(|(_, package)| *package).collect::<Vec<_>>())
}

/// Runs a script of `dashboard/package.json`.
fn npm_run(script: &str, variables: &[(&str, String)]) -> Result<()> {
    install(&NODE)?;
    for args in
        [["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--silent"].as_slice(), &["run", "--silent", script]]
    {
        let mut npm = Command::new("npm");
        npm.current_dir(build::root().join("dashboard")).args(args).envs(variables.iter().cloned());
        ensure!(npm.status().context("failed to run npm")?.success(), "`npm {}` failed in dashboard/", args.join(" "));
    }
    Ok(())
}

/// ESLint on all JavaScript, and TypeScript's checker on what the browser gets.
pub fn lint() -> Result<()> {
    npm_run("lint", &[])
}

pub fn test(binary: &Path) -> Result<()> {
    install(&BROWSER)?;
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
    let result = xebec_cluster::install(&cluster).and_then(|()| xebec_cluster::up(&cluster)).and_then(|()| {
        let masters = cluster.spec.masters();
        let pids = masters.iter().filter_map(|host| Some(format!("{}={}", host.name, cluster.component(host).pid()?)));
        let variables = [
            ("XEBEC_BINARY", binary.display().to_string()),
            ("KUBECONFIG", cluster.kubeconfig().display().to_string()),
            ("MASTER_PIDS", pids.collect::<Vec<_>>().join(",")),
        ];
        npm_run("test", &variables)
    });
    result.and(xebec_cluster::down(&cluster))
}
