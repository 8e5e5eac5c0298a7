//! The Kubernetes version that all sides of a run serve.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use xebec_api::{Release, meta};

use crate::api::{Api, until};

/// Time for a ready API server to read its cluster's version.
const READ_MAX: Duration = Duration::from_secs(10);

/// The `wanted` version, or else the newest that all these builds of Xebec serve.
pub fn choose(wanted: Option<Release>, builds: &[&Path]) -> Result<Release> {
    let mut release = wanted.unwrap_or(Release::NEWEST);
    for build in builds {
        let help = xebec_machine::shell::run(&build.display().to_string(), &["apiserver", "--help"])?;
        if !help.contains("--initial-kubernetes-version") {
            release = Release::OLDEST;
            ensure!(wanted.is_none_or(|wanted| wanted == release), "{} serves only {release}", build.display());
        }
    }

    println!("Kubernetes version: {release}");
    Ok(release)
}

/// Fails unless the server serves `release`. Figures of different versions are not comparable.
pub async fn require(api: &Api, release: Release) -> Result<()> {
    let serves_it = async || {
        let version = api.get("/version").await?;
        let minor = match meta::str_at(&version, &["emulationMinor"]) {
            "" => meta::str_at(&version, &["minor"]),
            emulated => emulated,
        };
        ensure!(minor.parse::<u32>() == Ok(release.minor()), "it serves 1.{minor}");
        Ok(())
    };
    until(&format!("the API server serves {release}"), READ_MAX, serves_it).await
}
