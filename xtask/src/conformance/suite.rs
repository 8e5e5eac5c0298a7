//! The specs of a Kubernetes release, with Ginkgo, the servers in their images, and the containerd that they need.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};

use super::{
    programs::{NO_DWARF, STRIPPED, go, succeed},
    stock,
};
use crate::build;

/// The Go module that links the specs into one test binary, relative to the checkout.
pub(super) const MODULE: &str = "xtask/conformance-suite";
/// The release of the module's `go.mod`. An earlier one has its own file, such as `v1.35.mod`.
pub const NEWEST: u32 = 37;
/// The binaries of the module's `tool` directives, and its own program.
const TOOLS: [&str; 5] = ["ginkgo", "agnhost", "sample-apiserver", "sample-device-plugin", "socket-proxy"];
/// Those that only `go.mod` has, for the sets beyond conformance.
const NEWEST_TOOLS: [&str; 3] = ["consume-cpu", "regression-issue-74839", "resource-consumer"];

/// Image volumes need containerd 2.1, and Debian's is older.
const CONTAINERD_MODULE: &str = "xtask/stock-containerd";
const CONTAINERD_VERSION: &str = "2.4.2";
const CONTAINERD_PROGRAMS: [&str; 3] = ["containerd", "containerd-shim-runc-v2", "ctr"];

/// The directory of `suite.test` and the [`TOOLS`] of Kubernetes 1.`minor`. They are built unless they are there.
pub fn ensure(minor: u32) -> Result<PathBuf> {
    let file = if minor == NEWEST { "go.mod".to_owned() } else { format!("v1.{minor}.mod") };
    let module = fs::read_to_string(build::root().join(MODULE).join(&file)).unwrap_or_default();
    let patch = required_patch(&module, minor).with_context(|| format!("{MODULE} has no specs of 1.{minor}"))?;
    let module_file = format!("-modfile={file}");
    let dir = cache(&format!("conformance/v1.{minor}"))?;

    let tools = [&TOOLS[..], if minor == NEWEST { &NEWEST_TOOLS } else { &[] }].concat();
    let has_tools = tools.iter().all(|tool| dir.join(tool).exists());

    // A cache that lacks a tool also lacks the specs that run it.
    let suite = dir.join("suite.test");
    if !suite.exists() || !has_tools {
        eprintln!("building the specs of Kubernetes 1.{minor}; this is done once, and takes long");
        // Some specs choose their Pod Security fixtures by the linked version.
        let flags = [&module_file, NO_DWARF, &stock::linker_flags(minor, patch)];
        succeed(go(MODULE)?.args(["test", "-c", "-vet=off"]).args(flags).arg("-o").arg(suite))?;
    }

    if !has_tools {
        eprintln!("building {}", tools.join(", "));
        // With the trailing slash, `-o` names a directory.
        let mut build = go(MODULE)?;
        build.args(["build", &module_file]).args(STRIPPED).arg("-o").arg(dir.join(""));
        succeed(build.args(["tool", "./socket-proxy"]))?;
    }
    Ok(dir)
}

/// The CSI driver for tests. It is vetted and built unless it is there.
pub fn csi_driver() -> Result<PathBuf> {
    let program = cache(&format!("conformance/v1.{NEWEST}"))?.join("csi-driver");
    if !program.exists() {
        eprintln!("building the CSI driver; this is done once");
        succeed(go(MODULE)?.args(["vet", NO_DWARF, "./csi-driver"]))?;
        succeed(go(MODULE)?.arg("build").args(STRIPPED).arg("-o").arg(&program).arg("./csi-driver"))?;
    }
    Ok(program)
}

/// The directory of containerd's programs. They are built unless they are there.
pub fn containerd() -> Result<PathBuf> {
    let dir = cache(&format!("containerd-{CONTAINERD_VERSION}"))?;
    if !CONTAINERD_PROGRAMS.iter().all(|program| dir.join(program).exists()) {
        eprintln!("building containerd {CONTAINERD_VERSION}; this is done once");
        succeed(go(CONTAINERD_MODULE)?.arg("build").args(STRIPPED).arg("-o").arg(dir.join("")).arg("tool"))?;
    }
    Ok(dir)
}

fn required_patch(module: &str, minor: u32) -> Option<u32> {
    module.split_once(&format!("k8s.io/kubernetes v1.{minor}."))?.1.split_whitespace().next()?.parse().ok()
}

fn cache(name: &str) -> Result<PathBuf> {
    let dir = std::path::absolute(build::cache_dir().join(name))?;
    fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_named_after_the_versions_that_the_modules_require() {
        let module = |dir: &str| fs::read_to_string(build::root().join(dir).join("go.mod")).unwrap();

        assert!(required_patch(&module(MODULE), NEWEST).is_some());
        assert_eq!(required_patch(&module(MODULE), NEWEST - 1), None);
        assert!(module(CONTAINERD_MODULE).contains(&format!("containerd/v2 v{CONTAINERD_VERSION}")));
    }
}
