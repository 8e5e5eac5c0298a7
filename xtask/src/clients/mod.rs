//! `cargo xtask clients`: third-party client libraries, unchanged, against Xebec. See `docs/testing/clients.md`.

mod allocations;
mod devices;
pub mod fabric8;

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use xebec_machine::{preflight, shell};

use crate::{
    build::{self, Need, Profile},
    conformance::{cluster::IsolatedCluster, programs},
};

/// The module that pins controller-runtime and has the DRA driver, relative to the checkout.
pub const GO_MODULE: &str = "xtask/clients/go";
const SPECS: [&str; 3] = [".", "sigs.k8s.io/controller-runtime/pkg/client", "sigs.k8s.io/controller-runtime/pkg/cache"];

/// Flags of `cargo xtask clients`.
#[derive(Args)]
pub struct Flags {
    /// Run only these checks
    #[arg(long, value_delimiter = ',', default_value = "envtest,fabric8,devices")]
    only: Vec<Check>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Check {
    /// controller-runtime's client and cache specs, through `xebec envtest`
    Envtest,
    /// The Java client's informer, exec, eviction and leader election; needs root
    Fabric8,
    /// A driver on Kubernetes' kubeletplugin library, while masters and an agent are killed; needs root
    Devices,
}

pub fn run(flags: &Flags) -> Result<()> {
    let needs_cluster = flags.only.iter().any(|check| *check != Check::Envtest);
    ensure!(!needs_cluster || preflight::is_root(), "real containers need root; --only envtest does not");
    build::install_missing(if needs_cluster { Need::Cluster } else { Need::Build })?;

    let xebec = build::xebec(Profile::Release)?;
    let dir = std::path::absolute(build::cache_dir().join("clients"))?;
    fs::create_dir_all(&dir)?;

    if flags.only.contains(&Check::Envtest) {
        envtest(&xebec, &dir)?;
    }
    if needs_cluster {
        in_cluster(&IsolatedCluster::new(xebec), &flags.only, &dir)?;
    }
    println!("all clients passed");
    Ok(())
}

fn envtest(xebec: &Path, dir: &Path) -> Result<()> {
    let assets = shell::run(&xebec.to_string_lossy(), &["envtest", &dir.join("assets").to_string_lossy()])?;

    let mut specs = programs::go_test(GO_MODULE, &SPECS)?;
    specs.arg("-ginkgo.no-color").env("KUBEBUILDER_ASSETS", assets.trim());
    // With any of these, envtest would test something else, even the developer's own cluster.
    for variable in ["USE_EXISTING_CLUSTER", "TEST_ASSET_KUBE_APISERVER", "TEST_ASSET_ETCD"] {
        specs.env_remove(variable);
    }
    build::run_visibly(&mut specs)
}

fn in_cluster(cluster: &IsolatedCluster, checks: &[Check], dir: &Path) -> Result<()> {
    IsolatedCluster::check_no_other()?;
    let class_path = checks.contains(&Check::Fabric8).then(fabric8::compile).transpose()?;
    let images = checks.contains(&Check::Devices).then(|| devices::build_image(dir)).transpose()?;

    let result = cluster.up().and_then(|()| {
        if let Some(class_path) = class_path {
            fabric8::check(&class_path)?;
        }
        if let Some(images) = images {
            let _registries = cluster.start_registries(&images, dir)?;
            devices::check(cluster)?;
        }
        Ok(())
    });
    result.and(cluster.down())
}
