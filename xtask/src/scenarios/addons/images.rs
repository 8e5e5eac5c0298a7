//! The add-ons' images, made from packages.

use std::path::PathBuf;

use anyhow::Result;
use serde_json::json;

use crate::{
    build,
    conformance::{csi_driver, programs, suite},
    scenarios::images::{TRAEFIK, cached, copy_environment, write_traefik},
};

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
