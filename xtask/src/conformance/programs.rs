//! Other projects' programs, from conda-forge or built with Go or Cargo.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use crate::build;

/// Without debug information the build needs much less time and memory.
pub(super) const NO_DWARF: &str = "-gcflags=all=-dwarf=false";
pub(super) const STRIPPED: [&str; 2] = ["-ldflags=-s -w", NO_DWARF];
/// The conda-forge package of kubectl; a client may be one minor version behind its server.
const KUBECTL_PACKAGE: &str = "kubernetes-client=1.34.3";
/// The conda-forge package of the control plane that kubeadm installs.
const SERVER_PACKAGE: &str = "kubernetes-server=1.34.3";

/// A recent kubectl; Debian's is too old for the specs.
pub fn kubectl() -> Result<PathBuf> {
    from_conda_forge("kubernetes", KUBECTL_PACKAGE, "kubectl")
        .context("no kubectl for the specs; name one with --kubectl")
}

/// The directory of the control plane that goes with [`kubeadm`] and [`kubelet`].
pub fn kubeadm_control_plane() -> Result<PathBuf> {
    let mut program = from_conda_forge("kubernetes", SERVER_PACKAGE, "kube-apiserver")?;
    program.pop();
    Ok(program)
}

/// The kubelet that goes with [`kubeadm`].
pub fn kubelet() -> Result<PathBuf> {
    from_conda_forge("kubernetes", "kubernetes-node=1.34.3", "kubelet")
}

/// CoreDNS.
pub fn coredns() -> Result<PathBuf> {
    from_conda_forge("coredns", "coredns=1.8.4", "coredns")
}

/// kubeadm.
pub fn kubeadm() -> Result<PathBuf> {
    from_conda_forge("kubernetes", "kubernetes-node=1.34.3", "kubeadm")
}

/// Traefik, in conda-forge's build of the minor version of the installer's manifest.
pub fn traefik() -> Result<PathBuf> {
    from_conda_forge("traefik", "traefik=3.7.1", "traefik")
}

/// Prometheus. Debian's build lacks the discovery of Kubernetes objects.
pub fn prometheus() -> Result<PathBuf> {
    from_conda_forge("prometheus", "prometheus=2.34.0", "prometheus")
}

/// Debian's node-exporter. The package is only unpacked, since installing it starts a service.
pub fn node_exporter() -> Result<PathBuf> {
    let dir = std::path::absolute(build::cache_dir().join("node-exporter"))?;
    let program = dir.join("usr/bin/prometheus-node-exporter");
    if !program.exists() {
        std::fs::create_dir_all(&dir)?;
        let unpack =
            "apt-get update -q; apt-get download prometheus-node-exporter; dpkg --extract ./*.deb .; rm ./*.deb";
        succeed(Command::new("sh").args(["-ec", unpack]).current_dir(dir))?;
    }
    Ok(program)
}

/// The prefix of a conda environment with PostgreSQL, and with Patroni from PyPI.
pub fn patroni() -> Result<PathBuf> {
    let pip = from_conda_forge("patroni", "postgresql=17 psycopg2 python=3.12 pip", "pip")?;
    if !pip.with_file_name("patroni").exists() {
        succeed(Command::new(&pip).args(["install", "--quiet", "patroni[kubernetes]==4.1.6"]))?;
    }
    Ok(pip.ancestors().nth(2).context("pip is in no environment")?.to_owned())
}

/// The prefix of a conda environment with PostgreSQL alone.
pub fn postgresql() -> Result<PathBuf> {
    let psql = from_conda_forge("postgresql", "postgresql=17", "psql")?;
    Ok(psql.ancestors().nth(2).context("psql is in no environment")?.to_owned())
}

/// Helm.
pub fn helm() -> Result<PathBuf> {
    from_conda_forge("helm", "kubernetes-helm=4.2.0", "helm")
}

/// OpenTofu, and the directory of plugins that has its provider for Kubernetes.
pub fn opentofu() -> Result<(PathBuf, PathBuf)> {
    let tofu = from_conda_forge("opentofu", "opentofu=1.11.5 terraform-provider-kubernetes=3.1.0", "tofu")?;
    let plugins = tofu.ancestors().nth(2).context("tofu is in no environment")?.join("plugins");
    Ok((tofu, plugins))
}

/// Argo CD's client, which is each of its servers too.
pub fn argo_cd() -> Result<PathBuf> {
    from_conda_forge("argo-cd", "argocd-cli=3.4.3", "argocd")
}

/// Redis, for Argo CD.
pub fn redis() -> Result<PathBuf> {
    from_conda_forge("argo-cd", "redis-server=8.8.0", "redis-server")
}

/// Builds the main package of a Go module of the checkout.
pub fn go_build(module: &str, binary: &Path) -> Result<()> {
    succeed(go(module)?.arg("build").args(STRIPPED).arg("-o").arg(binary).arg("."))
}

/// The command that runs the main package of a Go module of the checkout, in the module's directory.
pub fn go_run(module: &str) -> Result<Command> {
    let mut command = go(module)?;
    command.args(["run", NO_DWARF, "."]);
    Ok(command)
}

/// The command that runs the tests of Go packages, without Go's cache of results.
pub fn go_test(module: &str, packages: &[&str]) -> Result<Command> {
    let mut command = go(module)?;
    command.args(["test", "-count=1", "-vet=off", "-v"]).args(STRIPPED).args(packages);
    Ok(command)
}

/// Type-checks and lints a Go module of the checkout.
pub fn go_vet(module: &str) -> Result<()> {
    succeed(go(module)?.args(["vet", NO_DWARF, "./..."]))
}

/// The `go` command in a module of the checkout.
pub fn go(module: &str) -> Result<Command> {
    let go = shell::find_program("go").map_or_else(|| from_conda_forge("go", "go", "go"), Ok);
    let mut command = Command::new(go.context("Go 1.27 or later is needed")?);
    command.current_dir(build::root().join(module)).env("CGO_ENABLED", "0");
    Ok(command)
}

/// A release of a Rust program, kept in the cache under `name`: conda-forge's build, or else one that is compiled once.
pub fn rust_program(name: &str, program: &str, version: &str) -> Result<PathBuf> {
    let name = format!("{name}-{version}");
    let downloaded = from_conda_forge(&name, &format!("{program}={version}"), program);
    downloaded.or_else(|error| {
        eprintln!("compiling {program} once, since conda-forge's is not to be had: {error:#}");
        let prefix = std::path::absolute(build::cache_dir().join(name))?;
        let mut install = build::plain_cargo(&["install", "--locked", "--debug", program, "--version", version]);
        // Not in the checkout, whose settings are Xebec's.
        install.current_dir(env::temp_dir()).env_remove("CARGO_TARGET_DIR");
        build::run_visibly(install.arg("--root").arg(&prefix))?;
        Ok(prefix.join("bin").join(program))
    })
}

/// Returns a program of the conda environment `name` in the cache, installing `packages` there first if it is missing.
pub fn from_conda_forge(name: &str, packages: &str, program: &str) -> Result<PathBuf> {
    let prefix = std::path::absolute(build::cache_dir().join(name))?;
    let path = prefix.join("bin").join(program);
    if !path.exists() {
        let micromamba = shell::find_program("micromamba").context("micromamba is not installed")?;
        let verb = if prefix.join("conda-meta").exists() { "install" } else { "create" };
        eprintln!("installing {packages} from conda-forge");
        let mut install = Command::new(micromamba);
        succeed(install.args([verb, "-y", "-q", "-c", "conda-forge", "-p"]).arg(prefix).args(packages.split(' ')))?;
    }
    Ok(path)
}

/// Runs a command with inherited output.
pub fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed ({status})");
    Ok(())
}
