//! Stand-ins for published images, made from the same programs. They are kept in the cache.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde_json::json;
use xebec_machine::shell;

use crate::{
    build::{self, Need},
    conformance::{
        images,
        oci::{Layer, Store, Tree},
        programs,
    },
};

/// The version of the stock programs.
pub const KUBERNETES_VERSION: &str = "v1.34.3";
/// As the installer's manifest has it. The program inside is conda-forge's, of an earlier patch release.
pub const TRAEFIK: &str = "traefik:v3.7.23";
/// What a conda environment takes from the machine's C library.
const SYSTEM_LIBRARIES: [&str; 6] =
    ["libdl.so.2", "libm.so.6", "libpthread.so.0", "libresolv.so.2", "librt.so.1", "libutil.so.1"];

pub fn busybox() -> Result<PathBuf> {
    cached("busybox", |_, _| Ok(()))
}

pub fn applications() -> Result<PathBuf> {
    cached(TRAEFIK, write_traefik)
}

pub fn write_traefik(store: &Store, base: &Layer) -> Result<()> {
    let traefik = store.layer(|tree| tree.program(&programs::traefik()?, "/usr/bin/traefik"))?;
    store.image(TRAEFIK, &[base, &traefik], json!({"Entrypoint": ["traefik"]}))
}

pub fn postgresql() -> Result<PathBuf> {
    cached("postgresql", |store, base| {
        let layer = store.layer(|tree| copy_environment(tree, &programs::postgresql()?))?;
        store.image("postgres:1", &[base, &layer], json!({"Entrypoint": ["postgres"], "User": "nobody"}))
    })
}

/// What kubeadm pulls.
pub fn kubernetes() -> Result<PathBuf> {
    cached(KUBERNETES_VERSION, |store, base| {
        let nft = store.layer(|tree| {
            tree.program(&shell::find_program("nft").context("nft is not installed")?, "/usr/sbin/nft")?;
            tree.file("/etc/protocols", "tcp 6 TCP\nudp 17 UDP\nsctp 132 SCTP\n")
        })?;

        let server = programs::kubeadm_control_plane()?;
        for (name, program) in [
            ("kube-apiserver", server.join("kube-apiserver")),
            ("kube-controller-manager", server.join("kube-controller-manager")),
            ("kube-scheduler", server.join("kube-scheduler")),
            ("kube-proxy", programs::kubelet()?.with_file_name("kube-proxy")),
            ("etcd", build::etcd()?.join("etcd")),
            ("coredns", programs::coredns()?),
        ] {
            let layer = store.layer(|tree| tree.program(&program, &format!("/usr/local/bin/{name}")))?;
            // The tags that this kubeadm asks for.
            let tag = match name {
                "etcd" => "3.6.5-0",
                "coredns" => "v1.12.1",
                _ => KUBERNETES_VERSION,
            };
            store.image(&format!("{name}:{tag}"), &[base, &nft, &layer], json!({"Entrypoint": [name]}))?;
        }
        Ok(())
    })
}

/// Copies a conda environment to the same path, which its programs have built in.
pub fn copy_environment(tree: &Tree, prefix: &Path) -> Result<()> {
    let prefix = prefix.to_string_lossy();
    shell::run("cp", &["--archive", &prefix, &tree.at(&prefix)?.to_string_lossy()])?;
    tree.link("/usr/local/bin", &format!("{prefix}/bin"))?;

    for name in SYSTEM_LIBRARIES {
        let path = format!("/lib/{}-linux-gnu/{name}", std::env::consts::ARCH);
        tree.program(Path::new(&path), &path)?;
    }
    Ok(())
}

/// A directory with `pause`, `busybox`, and what `add` writes.
pub fn cached(name: &str, add: impl FnOnce(&Store, &Layer) -> Result<()>) -> Result<PathBuf> {
    let dir = std::path::absolute(build::cache_dir().join("scenario-images").join(name))?;
    if dir.exists() {
        return Ok(dir);
    }

    build::install_missing(Need::Cluster)?;
    let partial = dir.with_added_extension("partial");
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }

    let store = Store::create(&partial)?;
    let base = store.layer(images::base)?;
    store.image("pause:1", &[&store.layer(images::pause)?], json!({"Entrypoint": ["/pause"]}))?;
    store.image("busybox:1", &[&base], json!({"Cmd": ["sh"]}))?;
    add(&store, &base)?;

    fs::rename(partial, &dir)?;
    Ok(dir)
}
