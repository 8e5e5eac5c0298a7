//! Outgoing connections: to kubelets, pods, Services and webhooks.
//!
//! Each connection has the identity of its purpose. The kubelet client certificate is presented to kubelets only; pods
//! and Services get the TLS configuration that the caller passes, which has no client certificate unless the purpose
//! needs one. Masters need no route to the pod network: a pod is reached through its node's agent (HTTP CONNECT).
//! Pods outlive that agent, and while it is down another node's is asked.

mod balancer;
mod connection;
mod failed_calls;
mod kubelet_check;
mod proxy;
mod staggered;
pub mod tls;
mod webhook_client;

pub use connection::{Connection, EgressError};
pub use failed_calls::{FailedCalls, Failures};
pub use kubelet_check::refusal as kubelet_refusal;
pub use tls::Tls;
pub use webhook_client::{ClientConfigError, WebhookClient};

use crate::objects::Objects;
use connection::{Tunnel, dial};
use kubelet_check::FailedKubelets;
use proxy::Proxy;
use rand::seq::SliceRandom as _;
use rustls::ClientConfig;
use std::sync::Arc;
use xebec_api::{GroupResource, Status, meta};
use xebec_apiserver_core::egress::{Endpoint, ServiceEndpoint, kubelet_endpoint, service_endpoints};
use xebec_client::tunnel::POD_UID_HEADER;
use xebec_pki::Identity;

/// Endpoints of a Service that one connection attempt tries.
const ENDPOINT_ATTEMPTS_MAX: usize = 3;
/// Other nodes that are asked for a pod whose own agent is down.
const RELAY_ATTEMPTS_MAX: usize = 3;

/// A port of a Service, as webhook configurations and APIServices name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceReference {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// The Service's port.
    pub port: u16,
}

impl ServiceReference {
    /// Reads `{namespace, name, port}`; the port defaults to 443.
    pub fn from_value(reference: &serde_json::Value) -> Self {
        Self {
            namespace: meta::str_at(reference, &["namespace"]).to_owned(),
            name: meta::str_at(reference, &["name"]).to_owned(),
            port: meta::i64_at(reference, &["port"]).and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
        }
    }

    /// The DNS name that its serving certificate must have.
    pub fn server_name(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }
}

/// Why an endpoint was not reached through its own node.
enum FailedAttempt {
    NoAgent(Endpoint),
    Other(EgressError),
}

/// Opens outgoing connections.
#[derive(Clone)]
pub struct Egress {
    objects: Arc<Objects>,
    kubelet_tls: Arc<ClientConfig>,
    kubelet_address_types: Arc<[String]>,
    failed_kubelets: Arc<FailedKubelets>,
    proxy: Arc<Proxy>,
}

impl Egress {
    /// `kubelet_tls` verifies kubelets and holds the kubelet client certificate.
    pub fn new(objects: Arc<Objects>, kubelet_tls: Arc<ClientConfig>, kubelet_address_types: &[String]) -> Self {
        Self {
            objects,
            kubelet_tls,
            kubelet_address_types: kubelet_address_types.into(),
            failed_kubelets: Arc::default(),
            proxy: Arc::new(Proxy::from_environment()),
        }
    }

    /// Connects to a node's kubelet, as the kubelet client; also returns the kubelet's address.
    pub async fn kubelet(&self, node: &str) -> Result<(Connection, Endpoint), EgressError> {
        let found = self.objects.cached("", "nodes", "", node).await?;
        let found = found.ok_or_else(|| Status::not_found(&GroupResource::new("", "nodes"), node))?;
        let endpoint = kubelet_endpoint(&found, &self.kubelet_address_types)?;
        let tls = Tls::new(Arc::clone(&self.kubelet_tls), &endpoint.host);
        let connecting = async { dial(&endpoint).await?.secure(&tls).await };
        let connection = self.failed_kubelets.attempt(node, connecting).await?;

        // A node writes its own addresses. It must not turn the client's permissions on it into access to another server.
        let subject = connection.peer_certificate().and_then(|der| Identity::from_der(der).ok());
        let subject = subject.map(|identity| identity.common_name).unwrap_or_default();
        if subject == "kube-apiserver" || subject.strip_prefix("system:node:").is_some_and(|name| name != node) {
            return Err(EgressError::Failed(format!("the server at {endpoint} is {subject:?}, not node {node:?}")));
        }
        Ok((connection, endpoint))
    }

    /// Connects to an address, through its node's agent if it has a node.
    pub async fn connect(&self, endpoint: &Endpoint, tls: Option<&Tls>) -> Result<Connection, EgressError> {
        self.connect_to_pod(endpoint, None, tls).await
    }

    /// As [`Self::connect`]. The node refuses if the pod with this UID does not have the address: no NetworkPolicy stops the node
    /// itself, and a pod's status may name an address that has passed to another tenant's.
    pub(crate) async fn connect_to_pod(
        &self,
        endpoint: &Endpoint,
        uid: Option<&str>,
        tls: Option<&Tls>,
    ) -> Result<Connection, EgressError> {
        let connection = match self.through_own_node(endpoint, uid).await {
            Some(result) => result?,
            None => self.without_own_node(endpoint).await?,
        };
        match tls {
            Some(tls) => connection.secure(tls).await,
            None => Ok(connection),
        }
    }

    /// Connects to a ready endpoint of a Service, or to the name of an ExternalName Service.
    pub async fn service(&self, service: &ServiceReference, tls: &Tls) -> Result<Connection, EgressError> {
        self.service_at(service, None, tls).await
    }

    /// As [`Self::service`]. The address `preferred` is tried first, if it is a ready endpoint's.
    async fn service_at(
        &self,
        service: &ServiceReference,
        preferred: Option<&Endpoint>,
        tls: &Tls,
    ) -> Result<Connection, EgressError> {
        let found = self.objects.cached("", "services", &service.namespace, &service.name).await?;
        let found = found.ok_or_else(|| EgressError::Failed(format!("service {:?} not found", service.name)))?;
        if meta::str_at(&found, &["spec", "type"]) == "ExternalName" {
            let endpoint = Endpoint::direct(meta::str_at(&found, &["spec", "externalName"]), service.port);
            return self.connect(&endpoint, Some(tls)).await;
        }

        let mut candidates = self.endpoints(&found, &service.port.to_string()).await?;
        if let Some(preferred) = preferred {
            candidates.sort_by_key(|one| one.endpoint.host != preferred.host || one.endpoint.port != preferred.port);
        }

        candidates.truncate(ENDPOINT_ATTEMPTS_MAX);
        let attempts = candidates.into_iter().map(|candidate| self.attempt(candidate.endpoint, tls)).collect();
        let failures = match staggered::first_success(attempts).await {
            Ok(connection) => return Ok(connection),
            Err(failures) => failures,
        };

        let mut failure = EgressError::Failed("no endpoint was tried".into());
        let mut without_agent = Vec::new();
        for failed in failures {
            match failed {
                FailedAttempt::NoAgent(endpoint) => without_agent.push(endpoint),
                FailedAttempt::Other(error) => failure = error,
            }
        }

        // These come last, since a NetworkPolicy may drop what another node sends, which takes seconds to notice.
        for endpoint in without_agent {
            match async { self.without_own_node(&endpoint).await?.secure(tls).await }.await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn attempt(&self, endpoint: Endpoint, tls: &Tls) -> Result<Connection, FailedAttempt> {
        let connection = self.through_own_node(&endpoint, None).await.ok_or(FailedAttempt::NoAgent(endpoint))?;
        async { connection?.secure(tls).await }.await.map_err(FailedAttempt::Other)
    }

    /// The ready endpoints of a Service's port, beginning with a random one.
    pub async fn endpoints(&self, service: &serde_json::Value, port: &str) -> Result<Vec<ServiceEndpoint>, Status> {
        let slices = self.objects.cached_slices(meta::namespace(service), meta::name(service)).await?;
        let mut endpoints = service_endpoints(service, &slices, port)?;
        let first = rand::random_range(0..endpoints.len());
        endpoints.rotate_left(first);
        Ok(endpoints)
    }

    /// `None` if the endpoint's node has no agent that responds.
    async fn through_own_node(
        &self,
        endpoint: &Endpoint,
        uid: Option<&str>,
    ) -> Option<Result<Connection, EgressError>> {
        let Some(node) = &endpoint.node else { return Some(dial(endpoint).await) };
        Some(match self.tunnel(node, endpoint, uid).await? {
            Tunnel::Open(connection) => Ok(connection),
            Tunnel::Refused(why) => Err(EgressError::Failed(why)),
            // A stock kubelet has no tunnel. A route may exist.
            Tunnel::Unavailable => dial(endpoint).await,
        })
    }

    async fn without_own_node(&self, endpoint: &Endpoint) -> Result<Connection, EgressError> {
        let mut nodes = self.objects.all_cached("", "nodes", "").await?;
        nodes.retain(|node| is_ready(node) && Some(meta::name(node)) != endpoint.node.as_deref());
        nodes.shuffle(&mut rand::rng());

        for node in nodes.iter().take(RELAY_ATTEMPTS_MAX) {
            match self.tunnel(meta::name(node), endpoint, None).await {
                Some(Tunnel::Open(connection)) => return Ok(connection),
                // Other nodes would fare no better.
                Some(Tunnel::Refused(_)) => break,
                Some(Tunnel::Unavailable) | None => {}
            }
        }
        dial(endpoint).await
    }

    /// `None` if the node's agent does not respond.
    async fn tunnel(&self, node: &str, endpoint: &Endpoint, uid: Option<&str>) -> Option<Tunnel> {
        let header = uid.map(|uid| (POD_UID_HEADER, uid));
        let opened = async { self.kubelet(node).await?.0.tunnel(endpoint, header).await };
        opened
            .await
            .inspect_err(|error| tracing::debug!(node, %error, "failed to open a tunnel through the node agent"))
            .ok()
    }
}

fn is_ready(node: &serde_json::Value) -> bool {
    let conditions = meta::list_at(node, &["status", "conditions"]);
    conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
