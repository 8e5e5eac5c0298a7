//! `cargo xtask kubernetes-release`: brings `api/schema` to the newest Kubernetes release, and names what is undecided.
//! See `docs/next-kubernetes-release.md`.

use std::{fs, path::absolute};

use anyhow::{Context as _, Result, ensure};

use crate::{
    build::{self, Need},
    conformance::{programs, stock, suite},
};

/// The Go module that writes the schema and reviews the other data, relative to the checkout.
pub const GENERATOR: &str = "api/schema/generate";
/// The source that names the served releases. xtask links no crate of the product.
const RELEASES: &str = "api/src/release.rs";
/// The test of `xebec-apiserver-core` that lists the fields without a line in `kubernetes.rules`.
const FIELDS_TEST: &str = "every_field_of_a_served_kind_has_a_rule_or_is_declared_free";

/// Reports the findings of both steps, also if the first has some. With `is_check`, writes no file of the checkout.
pub fn run(is_check: bool) -> Result<()> {
    build::install_missing(Need::Build)?;
    let (oldest, newest) = served_minors()?;
    ensure!(
        newest == stock::MINOR,
        "{RELEASES} ends at Kubernetes 1.{newest}, but the stock programs are 1.{}",
        stock::MINOR
    );

    let mut generator = programs::go_run(GENERATOR)?;
    generator.args([format!("-check={is_check}"), format!("-oldest={oldest}"), format!("-newest={newest}")]);
    generator.arg("-etcd").arg(absolute(build::etcd()?)?.join("etcd"));
    generator.arg("-kube-apiserver").arg(stock::programs()?.join("kube-apiserver"));
    generator.arg("-oldest-suite").arg(suite::ensure(oldest)?.join("suite.test"));
    generator.arg("-newest-suite").arg(suite::ensure(newest)?.join("suite.test"));
    let is_decided = generator.status().context("failed to run go")?.success();

    // Second, since it embeds the schema that was just written.
    let mut fields =
        build::cargo(&["test", "--package=xebec-apiserver-core-internal", "--lib", "--quiet", FIELDS_TEST])?;
    let has_rules = fields.status().context("failed to run cargo")?.success();

    ensure!(is_decided && has_rules, "Kubernetes 1.{newest} is not complete; the findings are above");
    println!("Kubernetes 1.{oldest} to 1.{newest}: nothing is undecided");
    Ok(())
}

/// The minors of the oldest and the newest served release.
fn served_minors() -> Result<(u32, u32)> {
    let source =
        fs::read_to_string(build::root().join(RELEASES)).with_context(|| format!("failed to read {RELEASES}"))?;
    let minor = |name: &str| constant(&source, name).with_context(|| format!("{RELEASES} has no Release::{name}"));
    Ok((minor("OLDEST")?, minor("NEWEST")?))
}

fn constant(source: &str, name: &str) -> Option<u32> {
    let (_, rest) = source.split_once(&format!("const {name}: Self = Self("))?;
    rest.split_once(')')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stock_programs_are_of_the_newest_served_release() {
        let (oldest, newest) = served_minors().unwrap();

        assert!(oldest <= newest);
        assert_eq!(newest, stock::MINOR);
    }

    /// Cargo succeeds if a filter matches no test.
    #[test]
    fn the_test_of_the_fields_exists() {
        let source = fs::read_to_string(build::root().join("apiserver/core/src/validate/rules.rs")).unwrap();
        assert!(source.contains(&format!("fn {FIELDS_TEST}()")));
    }
}
