//! Blocking requests as the administrator. Each has a new connection, so that a bad certificate shows at once.

use std::{net::Ipv4Addr, path::PathBuf, time::Duration};

use anyhow::{Result, bail};
use serde_json::Value;
use tokio::runtime::Handle;

use crate::{
    api::{ApiClient, Outcome},
    installed::host::VIRTUAL_IP,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub(in crate::installed) struct Api {
    runtime: Handle,
    kubeconfig: PathBuf,
    server: Ipv4Addr,
}

impl Api {
    /// A client of the virtual IP.
    pub(super) fn new(runtime: Handle, kubeconfig: PathBuf) -> Self {
        Self { runtime, kubeconfig, server: VIRTUAL_IP }
    }

    pub fn at(&self, server: Ipv4Addr) -> Self {
        Self { server, ..self.clone() }
    }

    /// Its threads are in the run's network namespace.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub fn url(&self) -> String {
        format!("https://{}:6443", self.server)
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        done(self.send(async |client| client.get(path).await)?)
    }

    pub fn exists(&self, path: &str) -> Result<bool> {
        match self.send(async |client| client.get(path).await)? {
            Outcome::Refused(404, _) => Ok(false),
            outcome => done(outcome).map(|_| true),
        }
    }

    pub fn create(&self, collection: &str, object: &Value) -> Result<Value> {
        done(self.send(async |client| client.create(collection, object).await)?)
    }

    /// Creates the object unless it exists.
    pub fn ensure(&self, collection: &str, object: &Value) -> Result<()> {
        match self.send(async |client| client.create(collection, object).await)? {
            Outcome::Refused(409, _) => Ok(()),
            outcome => done(outcome).map(drop),
        }
    }

    pub fn patch(&self, path: &str, change: &Value) -> Result<Value> {
        done(self.send(async |client| client.patch(path, change).await)?)
    }

    /// Deletes the object if it exists.
    pub fn delete(&self, path: &str) -> Result<()> {
        match self.send(async |client| client.delete(path).await)? {
            Outcome::Refused(404, _) => Ok(()),
            outcome => done(outcome).map(drop),
        }
    }

    fn send(&self, request: impl AsyncFnOnce(ApiClient) -> Outcome) -> Result<Outcome> {
        self.runtime.block_on(async {
            let client = ApiClient::open_with_timeout(&self.kubeconfig, Some(&self.url()), REQUEST_TIMEOUT).await?;
            Ok(request(client).await)
        })
    }
}

fn done(outcome: Outcome) -> Result<Value> {
    match outcome {
        Outcome::Done(object) => Ok(object),
        Outcome::Refused(code, status) => bail!("{code}: {}", status["message"]),
        Outcome::Unknown(error) => bail!(error),
    }
}
