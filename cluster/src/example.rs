//! `up --example`: runs the guestbook of `examples/guestbook`.

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{Cluster, admin::Admin};
use xebec_machine::process::wait_for;

const MANIFESTS: [&str; 3] = [
    include_str!("../../examples/guestbook/00-config.yaml"),
    include_str!("../../examples/guestbook/10-backend.yaml"),
    include_str!("../../examples/guestbook/20-frontend.yaml"),
];
const PAGE: &str = "/cgi-bin/guestbook";
const READY_LIMIT: Duration = Duration::from_secs(180);
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Applies the guestbook, and returns its URL once that answers.
pub(crate) fn run(cluster: &Cluster) -> Result<String> {
    let admin = Admin::new(cluster, None);
    for manifest in MANIFESTS.iter().flat_map(|file| file.split("\n---\n")) {
        let object = xebec_yaml::read(manifest.as_bytes())?.value;
        admin.apply(&path_of(&object).context("a manifest has no kind or name")?, manifest)?;
    }

    let mut last_error = String::new();
    let url = wait_for(READY_LIMIT, "the guestbook", || {
        Ok(served_url(&admin).inspect_err(|error| last_error = format!("{error:#}")).ok())
    });
    url.context(last_error)
}

/// The guestbook has only namespaced kinds with a regular plural.
fn path_of(object: &Value) -> Option<String> {
    let version = object["apiVersion"].as_str()?;
    let root = if version == "v1" { "api" } else { "apis" };
    let kind = object["kind"].as_str()?.to_lowercase();
    let name = object["metadata"]["name"].as_str()?;
    Some(format!("/{root}/{version}/namespaces/default/{kind}s/{name}"))
}

fn served_url(admin: &Admin) -> Result<String> {
    for name in ["backend", "frontend"] {
        let deployment = admin.get(&format!("/apis/apps/v1/namespaces/default/deployments/{name}"))?;
        let is_available = deployment["status"]["availableReplicas"] == deployment["spec"]["replicas"];
        ensure!(is_available, "the Deployment {name} is not available");
    }

    let service = admin.get("/api/v1/namespaces/default/services/frontend")?;
    let address = service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
    let address: IpAddr = address.context("the Service frontend has no address")?.parse()?;

    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address, 80), PAGE_TIMEOUT)?;
    stream.set_read_timeout(Some(PAGE_TIMEOUT))?;
    stream.write_all(format!("GET {PAGE} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut status = [0; "HTTP/1.0 200".len()];
    stream.read_exact(&mut status)?;
    ensure!(status.ends_with(b"200"), "the frontend responds with {}", String::from_utf8_lossy(&status));

    Ok(format!("http://{address}{PAGE}"))
}
