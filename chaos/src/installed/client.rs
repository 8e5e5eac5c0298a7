//! The run's requests to the API.

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use http::{Request, header::CONTENT_TYPE};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use xebec_client::{ConnectOptions, Connection};

use super::host::Host;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// The content of every Secret, in base64.
const CONTENT: &str = "Y29udGVudA==";

/// Each request has its own connection, with the administrator's certificate that a host has at that moment.
pub struct Client(Runtime);

impl Client {
    /// It works in the network namespace of the thread that uses it.
    pub fn new() -> Result<Self> {
        Ok(Self(Builder::new_current_thread().enable_all().build()?))
    }

    pub fn send(&self, host: &Host, server: Ipv4Addr, request: Request<Vec<u8>>, limit: Duration) -> Result<Value> {
        let options = ConnectOptions {
            kubeconfig: Some(host.config_dir().join("admin.kubeconfig")),
            servers: vec![format!("https://{server}:6443")],
            http1_only: true,
            ..ConnectOptions::default()
        };
        self.0.block_on(async {
            let client = Connection::open(options).await?.client()?;
            Ok(tokio::time::timeout(limit, client.request(request)).await??)
        })
    }

    /// Creates a Secret at `server`, and returns its name and revision.
    pub fn write(&self, host: &Host, server: Ipv4Addr) -> Result<(String, u64)> {
        let name = format!("write-{:016x}", rand::random::<u64>());
        let body = json!({"metadata": {"name": name}, "data": {"key": CONTENT}}).to_string().into_bytes();
        let request =
            Request::post(format!("{NAMESPACE}/secrets")).header(CONTENT_TYPE, "application/json").body(body)?;

        let created = self.send(host, server, request, WRITE_TIMEOUT)?;
        Ok((name, created["metadata"]["resourceVersion"].as_str().context("a Secret has no version")?.parse()?))
    }

    pub fn config_maps(&self, host: &Host) -> Result<BTreeSet<String>> {
        let request = Request::get(format!("{NAMESPACE}/configmaps")).body(Vec::new())?;
        let list = self.send(host, host.address, request, LIST_TIMEOUT)?;
        let items = list["items"].as_array().into_iter().flatten();
        Ok(items.filter_map(|item| item["metadata"]["name"].as_str()).map(str::to_owned).collect())
    }

    pub fn delete_config_map(&self, host: &Host, name: &str) -> Result<()> {
        let request = Request::delete(format!("{NAMESPACE}/configmaps/{name}")).body(Vec::new())?;
        self.send(host, host.address, request, WRITE_TIMEOUT).map(drop)
    }

    /// The names of a master's Secrets. Fails unless each decrypts to what was written.
    pub fn read_all(&self, host: &Host) -> Result<BTreeSet<String>> {
        let list = self.send(
            host,
            host.address,
            Request::get(format!("{NAMESPACE}/secrets")).body(Vec::new())?,
            LIST_TIMEOUT,
        )?;

        let name = |secret: &Value| {
            let name = secret["metadata"]["name"].as_str().unwrap_or_default();
            ensure!(secret["data"]["key"] == CONTENT, "Secret {name} has other content than was written");
            Ok(name.to_owned())
        };
        list["items"].as_array().context("a list has no items")?.iter().map(name).collect()
    }
}
