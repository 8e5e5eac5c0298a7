//! Requests for another API server's blocks.
//!
//! As upstream's requests between API servers, they have the front proxy's client certificate, and expect the name
//! `kubernetes.default.svc` from the client CA. No node's certificate has that name.

use crate::Error;
use crate::egress::{Egress, EgressError, Tls};
use crate::flags::Flags;
use crate::store::OWN_USER;
use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use std::net::SocketAddr;
use std::time::Duration;
use xebec_apiserver_core::SYSTEM_MASTERS;
use xebec_apiserver_core::egress::Endpoint;
use xebec_journal_core::Block;
use xebec_journal_core::documents::BlocksQuery;
use xebec_pki::ClientTls;

const SERVER_NAME: &str = "kubernetes.default.svc";
/// Time for one page, with its connection.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct PeerClient {
    egress: Egress,
    tls: Tls,
    user_header: String,
    group_header: String,
}

impl PeerClient {
    /// `None` if the server is no front proxy that its peers, which have the same flags, would accept.
    pub fn new(flags: &Flags, egress: &Egress) -> Result<Option<Self>, Error> {
        let headers = &flags.authentication.request_header;
        let (Some(cert), Some(user_header), Some(group_header)) = (
            flags.aggregation.proxy_client_cert_file.clone(),
            headers.requestheader_username_headers.first().cloned(),
            headers.requestheader_group_headers.first().cloned(),
        ) else {
            return Ok(None);
        };

        let config = xebec_pki::client_config(&ClientTls {
            ca: flags.client_ca_file.clone(),
            cert: Some(cert),
            key: flags.aggregation.proxy_client_key_file.clone(),
            alpn: vec![b"http/1.1".to_vec()],
        });
        let tls = Tls::new(config.map_err(|error| Error::Tls(error.to_string()))?, SERVER_NAME);
        Ok(Some(Self { egress: egress.clone(), tls, user_header, group_header }))
    }

    /// One page. It is empty if the peer has none of the revisions.
    pub async fn blocks(&self, peer: SocketAddr, query: BlocksQuery) -> Result<Vec<Block>, EgressError> {
        let body = tokio::time::timeout(PAGE_TIMEOUT, self.get(peer, query.url(xebec_api::url::escape))).await;
        let body = body.map_err(|_| EgressError::Failed(format!("no response within {PAGE_TIMEOUT:?}")))??;
        Block::decode_all(body).map_err(|error| EgressError::of(&error))
    }

    async fn get(&self, peer: SocketAddr, url: String) -> Result<Bytes, EgressError> {
        let request = Request::get(url)
            .header(HOST, peer.to_string())
            .header(self.user_header.as_str(), OWN_USER)
            .header(self.group_header.as_str(), SYSTEM_MASTERS)
            .body(Empty::<Bytes>::new())
            .map_err(|error| EgressError::of(&error))?;

        let endpoint = Endpoint::direct(&peer.ip().to_string(), peer.port());
        let response = self.egress.connect(&endpoint, Some(&self.tls)).await?.send(request).await?;
        if response.status() != StatusCode::OK {
            return Err(EgressError::Failed(format!("the response is {}", response.status())));
        }

        let body = Limited::new(response.into_body(), BlocksQuery::RESPONSE_BYTES_MAX).collect().await;
        body.map(|body| body.to_bytes()).map_err(|error| EgressError::Failed(error.to_string()))
    }
}
