//! The software bill of materials: the crates that the binary contains, in CycloneDX 1.5.

use anyhow::Result;
use serde_json::{Value, json};

use super::{
    Architecture, VERSION,
    licenses::{self, Dependency},
};

pub fn document(architecture: Architecture) -> Result<Value> {
    let components: Vec<_> = licenses::dependencies(Some(architecture))?.iter().map(component).collect();
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {"type": "application", "name": "xebec", "version": VERSION}},
        "components": components,
    }))
}

fn component(Dependency { name, version, license, .. }: &Dependency) -> Value {
    json!({
        "type": "library",
        "name": name,
        "version": version,
        "purl": format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
        // Older crates write a choice with a slash, which SPDX does not know.
        "licenses": [{"expression": license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ")}],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_has_a_valid_package_url_and_license_expression() {
        let found = component(&Dependency {
            name: "lz4-sys".into(),
            version: "1.1+lz4".into(),
            license: "MIT/Apache-2.0".into(),
            dir: "".into(),
        });
        assert_eq!(found["purl"], "pkg:cargo/lz4-sys@1.1%2Blz4");
        assert_eq!(found["licenses"][0]["expression"], "MIT OR Apache-2.0");
    }
}
