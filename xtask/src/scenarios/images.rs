//! Stand-ins for published images, made from the same programs. They are kept in the cache.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use serde_json::json;
use xebec_machine::shell;

use crate::{
    build::{self, Need},
    conformance::{
        images,
        oci::{Layer, Store},
        programs,
    },
};

/// The version of the stock programs.
pub const KUBERNETES_VERSION: &str = "v1.34.3";
/// As the installer's manifest has it.
pub const TRAEFIK: &str = "traefik:v3.7.23";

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
