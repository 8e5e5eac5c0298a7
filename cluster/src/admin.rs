//! A blocking API client with the administrator's credentials, so that starting a cluster needs no kubectl.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result};
use http::{Request, header::CONTENT_TYPE};
use serde_json::Value;
use tokio::runtime::Builder;
use xebec_client::{ConnectOptions, Connection};

use crate::{Cluster, Host};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Admin {
    options: ConnectOptions,
}

impl Admin {
    /// A client of one master, or else of the load balancer.
    pub(crate) fn new(cluster: &Cluster, master: Option<&Host>) -> Self {
        let options = ConnectOptions {
            kubeconfig: Some(cluster.kubeconfig()),
            servers: master.map(Host::api_url).into_iter().collect(),
            component: "cluster".to_owned(),
            ..ConnectOptions::default()
        };
        Self { options }
    }

    pub(crate) fn get_text(&self, path: &str) -> Result<String> {
        self.send(Request::get(path).body(Vec::new())?)
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.get_text(path)?)?)
    }

    /// Applies one manifest as `kubectl apply --server-side --force-conflicts` does.
    pub(crate) fn apply(&self, path: &str, manifest: &str) -> Result<()> {
        let request = Request::patch(format!("{path}?fieldManager=kubectl&force=true"));
        self.send(request.header(CONTENT_TYPE, "application/apply-patch+yaml").body(manifest.into())?).map(drop)
    }

    fn send(&self, request: Request<Vec<u8>>) -> Result<String> {
        let target = format!("{} {}", request.method(), request.uri().path());
        let exchange = async {
            let client = Connection::open(self.options.clone()).await?.client()?;
            anyhow::Ok(tokio::time::timeout(REQUEST_TIMEOUT, client.request_text(request)).await??)
        };

        // On a thread of its own, since the caller may be inside another runtime.
        let run = || Builder::new_current_thread().enable_all().build()?.block_on(exchange);
        thread::scope(|scope| scope.spawn(run).join()).expect("a request returns its errors").context(target)
    }
}
