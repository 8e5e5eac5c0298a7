//! One API server, with one connection for all its probes.

use std::net::IpAddr;

use anyhow::{Result, anyhow};
use http::{
    Request,
    header::{ACCEPT, CONTENT_TYPE},
};
use serde_json::Value;

use crate::machine::Machine;

pub(super) struct ApiServer {
    pub client: kube::Client,
}

impl ApiServer {
    pub async fn at(machine: &Machine, address: IpAddr) -> Result<Self> {
        Ok(Self { client: machine.connection_to(address).await?.client()? })
    }

    /// Null if there is no such object, or no such path in the server's release.
    pub async fn get(&self, path: &str) -> Result<Value> {
        self.send(Request::get(path).body(Vec::new())?).await
    }

    /// A list whose items have only their metadata.
    pub async fn get_metadata(&self, path: &str) -> Result<Value> {
        let accept = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        self.send(Request::get(path).header(ACCEPT, accept).body(Vec::new())?).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.send(Request::post(path).header(CONTENT_TYPE, "application/json").body(serde_json::to_vec(body)?)?).await
    }

    /// Why admission would deny the object's creation, if it would.
    pub async fn denial_of(&self, collection: &str, object: &Value) -> Option<String> {
        let request = Request::post(format!("{collection}?dryRun=All")).header(CONTENT_TYPE, "application/json");
        match self.client.request::<Value>(request.body(object.to_string().into_bytes()).ok()?).await {
            Err(kube::Error::Api(status)) if [400, 403, 422].contains(&status.code) => Some(status.message),
            _ => None,
        }
    }

    /// Succeeds if there is no such object, too.
    pub async fn delete(&self, path: &str) -> Result<()> {
        self.send(Request::delete(path).body(Vec::new())?).await.map(drop)
    }

    /// The name of any Node.
    pub async fn some_node(&self) -> Result<Option<String>> {
        let nodes = self.get("/api/v1/nodes?limit=1").await?;
        Ok(nodes["items"][0]["metadata"]["name"].as_str().map(str::to_owned))
    }

    async fn send(&self, request: Request<Vec<u8>>) -> Result<Value> {
        match self.client.request(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(Value::Null),
            Err(kube::Error::Api(status)) => Err(anyhow!("{}", status.message)),
            response => Ok(response?),
        }
    }
}
