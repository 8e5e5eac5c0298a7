//! The add-ons' images, made from packages.

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::json;
use xebec_machine::shell;

use crate::{
    build,
    conformance::{csi_driver, oci::Tree, programs, suite},
    scenarios::images::{TRAEFIK, cached, write_traefik},
};

/// What a conda environment takes from the machine's C library.
const SYSTEM_LIBRARIES: [&str; 6] =
    ["libdl.so.2", "libm.so.6", "libpthread.so.0", "libresolv.so.2", "librt.so.1", "libutil.so.1"];

pub fn ensure() -> Result<PathBuf> {
    cached(&format!("addons-{TRAEFIK}"), |store, base| {
        build::install_programs(&csi_driver::PROGRAMS)?;
        csi_driver::write_image(store, base, &suite::csi_driver()?)?;
        write_traefik(store, base)?;

        for (name, program) in [("prometheus", programs::prometheus()?), ("node-exporter", programs::node_exporter()?)]
        {
            let layer = store.layer(|tree| tree.program(&program, &format!("/usr/bin/{name}")))?;
            store.image(&format!("{name}:1"), &[base, &layer], json!({"Entrypoint": [name], "User": "nobody"}))?;
        }

        let patroni = store.layer(|tree| copy_environment(tree, &programs::patroni()?))?;
        store.image("patroni:1", &[base, &patroni], json!({"Entrypoint": ["patroni"], "User": "nobody"}))
    })
}

/// To the same path, which its programs have built in.
fn copy_environment(tree: &Tree, prefix: &Path) -> Result<()> {
    let prefix = prefix.to_string_lossy();
    shell::run("cp", &["--archive", &prefix, &tree.at(&prefix)?.to_string_lossy()])?;
    tree.link("/usr/local/bin", &format!("{prefix}/bin"))?;

    for name in SYSTEM_LIBRARIES {
        let path = format!("/lib/{}-linux-gnu/{name}", std::env::consts::ARCH);
        tree.program(Path::new(&path), &path)?;
    }
    Ok(())
}
