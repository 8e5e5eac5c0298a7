//! Tries the endpoints of the Service `kubernetes`. The agent's own balancer passes over one that it cannot reach, but pods do not.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use futures::future::join_all;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::{net::TcpStream, time::timeout};
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::self_check::Part;

/// Time for the kernel to send a lost SYN again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Each round tries one endpoint in turn, and those that have failed.
#[derive(Default)]
pub(super) struct ApiEndpoints {
    round: usize,
    failed: BTreeSet<SocketAddr>,
}

impl ApiEndpoints {
    pub(super) async fn errors(&mut self, slices: &Cache<EndpointSlice>) -> Vec<(Part, String)> {
        let all =
            slices.get(&ObjectKey::new("default", "kubernetes")).map(|slice| endpoints(&slice)).unwrap_or_default();
        self.errors_of(&all).await
    }

    async fn errors_of(&mut self, all: &[SocketAddr]) -> Vec<(Part, String)> {
        self.round += 1;
        let is_due = |(index, endpoint): &(usize, &SocketAddr)| {
            *index == self.round % all.len() || self.failed.contains(endpoint)
        };
        let attempts = all.iter().enumerate().filter(is_due).map(async |(_, endpoint)| {
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint)).await;
            Some((*endpoint, connected.unwrap_or_else(|elapsed| Err(elapsed.into())).err()?))
        });

        let errors: Vec<_> = join_all(attempts).await.into_iter().flatten().collect();
        self.failed = errors.iter().map(|(endpoint, _)| *endpoint).collect();
        errors
            .into_iter()
            .map(|(endpoint, error)| (Part::ApiServer(endpoint.ip()), format!("port {}: {error}", endpoint.port())))
            .collect()
    }
}

fn endpoints(slice: &EndpointSlice) -> Vec<SocketAddr> {
    let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
    let addresses = slice.endpoints.iter().filter_map(|endpoint| endpoint.addresses.first()?.parse().ok());
    addresses.filter_map(|address| Some(SocketAddr::new(address, port?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_endpoint_that_has_failed_is_tried_in_every_round_while_it_is_listed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let closed = SocketAddr::from(([127, 0, 0, 2], open.port()));

        let mut endpoints = ApiEndpoints::default();
        for _ in 0..3 {
            assert_eq!(endpoints.errors_of(&[open, closed]).await[0].0, Part::ApiServer(closed.ip()));
        }
        assert!(endpoints.errors_of(&[open]).await.is_empty() && endpoints.errors_of(&[]).await.is_empty());
    }
}
