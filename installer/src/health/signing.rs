//! The step of the [smoke test](super::smoke_test) that does what a node does when it joins or renews: nothing else would use the
//! signer for months.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use xebec_client::{ConnectOptions, Connection};
use xebec_pki::KeyAndRequest;

use super::api_server::ApiServer;
use crate::{
    machine::{API_PORT, Machine, url},
    wait::{retry, within},
};

const REQUESTS_PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// The shortest that the API allows. The key never leaves this process.
const VALIDITY_SECONDS: u32 = 600;

pub(super) async fn get_and_use_certificate(machine: &Machine, server: &ApiServer, limit: Duration) -> Result<()> {
    let name = format!("xebec-smoke-test-{}", machine.installation.name);
    let path = format!("{REQUESTS_PATH}/{name}");

    let tried = async {
        // An interrupted test has left it.
        server.delete(&path).await?;
        let key_pem = request(server, &name).await?;
        let issued = retry(limit, async || {
            let request = server.get(&path).await?;
            Ok(STANDARD
                .decode(request["status"]["certificate"].as_str().context("the controllers have signed none")?)?)
        });
        authenticate(&issued.await?, &key_pem).await.context("the API server rejects the one that was signed")
    };
    let tried = within(2 * limit, tried).await;

    let deleted = within(limit, server.delete(&path)).await;
    tried.and(deleted)
}

/// Returns the key.
async fn request(server: &ApiServer, name: &str) -> Result<String> {
    let key = KeyAndRequest::generate(&format!("system:node:{name}"), Some("system:nodes"), &[], &[])?;
    let spec = json!({
        "request": STANDARD.encode(&key.request_pem),
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "usages": ["digital signature", "client auth"],
        "expirationSeconds": VALIDITY_SECONDS,
    });
    server.post(REQUESTS_PATH, &json!({"metadata": {"name": name}, "spec": spec})).await?;

    // The controllers may approve it first, and it can be approved only once.
    let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True", "reason": "SmokeTest"}]}});
    let requests = Api::<CertificateSigningRequest>::all(server.client.clone());
    if let Err(error) = requests.patch_approval(name, &PatchParams::default(), &Patch::Merge(approval)).await {
        tracing::debug!(%error, "failed to approve the smoke test's certificate");
    }
    Ok(key.key_pem)
}

async fn authenticate(certificate_pem: &[u8], key_pem: &str) -> Result<()> {
    // The step is about the client's certificate, and the server is this machine's.
    let mut tls = Arc::unwrap_or_clone(xebec_pki::unverified_client_config());
    xebec_pki::present_certificate(&mut tls, certificate_pem, key_pem.as_bytes())?;

    let options = ConnectOptions {
        servers: vec![url(Ipv4Addr::LOCALHOST.into(), API_PORT)],
        tls: Some(Arc::new(tls)),
        component: "smoke-test".into(),
        ..ConnectOptions::default()
    };
    let as_node = ApiServer { client: Connection::open(options).await?.for_command().client()? };
    as_node.get("/api").await.map(drop)
}
