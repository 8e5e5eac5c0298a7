//! The stock control plane of the parity runs and the benchmarks, built from a Go module that imports its `app` packages.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use anyhow::{Context as _, Result};

use super::programs::{NO_DWARF, go, go_vet, succeed};
use crate::build;

/// Relative to the checkout.
const MODULE: &str = "xtask/stock-kubernetes";
/// The release that the module requires.
pub const MINOR: u32 = 37;
const PATCH: u32 = 3;
/// The names under which the one binary is a program.
const PROGRAMS: [&str; 7] =
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet", "kubeadm", "kubectl"];

fn version() -> String {
    format!("v1.{MINOR}.{PATCH}")
}

/// The directory of the programs in the cache. They are built unless they are there.
pub fn programs() -> Result<PathBuf> {
    let dir = std::path::absolute(build::cache_dir().join(format!("kubernetes-{}", version())))?;
    let binary = dir.join("kubernetes");

    if !binary.exists() {
        eprintln!("building Kubernetes {}; this is done once, and takes long", version());
        fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        succeed(go(MODULE)?.args(["build", NO_DWARF, &linker_flags(MINOR, PATCH), "-o"]).arg(&binary).arg("."))?;

        // Here and not in `tidy`, since it needs the packages that were just compiled.
        go_vet(MODULE)?;
    }

    for link in PROGRAMS.map(|name| dir.join(name)).iter().filter(|link| !link.exists()) {
        symlink("kubernetes", link).with_context(|| format!("failed to create {}", link.display()))?;
    }
    Ok(dir)
}

/// The programs learn their version from the linker, and derive from it which ones they can emulate.
pub(super) fn linker_flags(minor: u32, patch: u32) -> String {
    let mut flags = "-ldflags=-s -w".to_owned();
    for package in ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"] {
        flags += &format!(" -X {package}.gitVersion=v1.{minor}.{patch}");
        flags += &format!(" -X {package}.gitMajor=1 -X {package}.gitMinor={minor}");
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_linked_version_is_the_one_that_the_module_requires() {
        let module = fs::read_to_string(build::root().join(MODULE).join("go.mod")).unwrap();
        assert!(module.contains(&format!("k8s.io/kubernetes {}\n", version())));
    }
}
