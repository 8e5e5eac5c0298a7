//! Bearer tokens of a ServiceAccount, obtained by TokenRequest and renewed before they expire (upstream's
//! `DynamicControllerClientBuilder`).

use http::HeaderValue;
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::{Api, ObjectMeta, PostParams};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::failure;

/// Requested lifetime of a token, in seconds.
const LIFETIME_SECONDS: i64 = 3_600;
/// Age at which a token is replaced. It is measured on the monotonic clock; a token that the server rejects earlier is
/// replaced then.
const RENEW_AFTER: Duration = Duration::from_secs(2_400);

/// Why there is no token. Not a [`kube::Error`], so that a 404 or 409 here is never taken for the response to the
/// request that needed the token.
#[derive(Debug, thiserror::Error)]
#[error("failed to get a token for ServiceAccount {account}: {reason}")]
pub(crate) struct TokenError {
    account: String,
    reason: String,
}

/// The current token of one ServiceAccount. Clones share it.
#[derive(Clone)]
pub struct ServiceAccountToken {
    accounts: Api<ServiceAccount>,
    name: String,
    cached: Arc<Mutex<Option<(HeaderValue, Instant)>>>,
}

impl ServiceAccountToken {
    /// Tokens are requested through `client` on first use; the ServiceAccount is created if it does not exist.
    pub fn new(client: kube::Client, namespace: &str, name: &str) -> Self {
        Self { accounts: Api::namespaced(client, namespace), name: name.to_owned(), cached: Arc::default() }
    }

    /// The value of the `Authorization` header.
    pub(crate) async fn header(&self) -> Result<HeaderValue, TokenError> {
        let mut cached = self.cached.lock().await;
        if let Some((header, _)) = cached.as_ref().filter(|(_, issued)| issued.elapsed() < RENEW_AFTER) {
            return Ok(header.clone());
        }

        let failed = |reason: String| TokenError { account: self.name.clone(), reason };
        let response = self.request().await.map_err(|error| failed(crate::error_text::server_message(&error)))?;
        let token = response.status.ok_or_else(|| failed("the response has no token".to_owned()))?.token;

        let mut header = HeaderValue::try_from(format!("Bearer {token}")).map_err(|error| failed(error.to_string()))?;
        header.set_sensitive(true);
        *cached = Some((header.clone(), Instant::now()));
        Ok(header)
    }

    /// Drops a token that got a 401: its ServiceAccount may have been recreated, or a clock may have jumped.
    pub(crate) async fn invalidate(&self, rejected: &HeaderValue) {
        self.cached.lock().await.take_if(|(header, _)| header == rejected);
    }

    async fn request(&self) -> Result<TokenRequest, kube::Error> {
        let spec = TokenRequestSpec { expiration_seconds: Some(LIFETIME_SECONDS), ..TokenRequestSpec::default() };
        let request = TokenRequest { spec, ..TokenRequest::default() };
        let params = PostParams::default();
        match self.accounts.create_token_request(&self.name, &params, &request).await {
            Err(error) if failure::is_not_found(&error) => {}
            response => return response,
        }

        let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
        match self.accounts.create(&params, &ServiceAccount { metadata, ..ServiceAccount::default() }).await {
            Err(error) if !failure::is_already_exists(&error) => Err(error),
            _ => self.accounts.create_token_request(&self.name, &params, &request).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_missing_account_is_created_and_a_token_is_reused_until_it_is_rejected() {
        let paths = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let log = Arc::clone(&paths);
        let server = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let mut log = log.lock();
            log.push(request.uri().path().rsplit('/').next().unwrap_or_default().to_owned());
            let (code, body) = match log.len() {
                1 => (404, json!({"status": "Failure", "reason": "NotFound", "code": 404})),
                2 => (201, json!({"metadata": {"name": "gc"}})),
                count => (
                    201,
                    json!({"status": {"token": format!("t{count}"), "expirationTimestamp": "2030-01-01T00:00:00Z"}}),
                ),
            };
            std::future::ready(
                http::Response::builder().status(code).body(kube::client::Body::from(body.to_string().into_bytes())),
            )
        });
        let token = ServiceAccountToken::new(kube::Client::new(server, "default"), "kube-system", "gc");

        let first = token.header().await.unwrap();
        assert_eq!(token.header().await.unwrap(), "Bearer t3");

        token.invalidate(&first).await;
        assert_eq!(token.header().await.unwrap(), "Bearer t4");
        assert_eq!(*paths.lock(), ["token", "serviceaccounts", "token", "token"]);
    }
}
