//! Spreads the calls of a webhook over its Service's ready endpoints (`WebhookRoundTripLoadBalancing`).
//!
//! Connections are pooled by the URL's authority. With the Service's name there, calls stay with the endpoint that was dialled
//! first, even when it is no longer ready. So each call gets a random endpoint as its authority, and keeps the name as its `Host`.

use super::{Egress, ServiceReference};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::HOST;
use http::uri::Authority;
use http::{HeaderValue, Request, Uri};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a list of endpoints is used. A lookup decodes all EndpointSlices of the namespace.
const ENDPOINTS_AGE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Balancer {
    egress: Egress,
    service: ServiceReference,
    endpoints: Mutex<Option<(Instant, Arc<[Authority]>)>>,
}

impl Balancer {
    pub(super) fn new(egress: Egress, service: ServiceReference) -> Self {
        Self { egress, service, endpoints: Mutex::default() }
    }

    /// Addresses the request to an endpoint. Without one it stays as it is, and the connection attempt says what is wrong.
    ///
    /// Boxed: a lookup may itself call a conversion webhook.
    pub(super) fn direct<'a>(&'a self, request: &'a mut Request<Bytes>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let is_on = self.egress.objects.registry.features().is_on("WebhookRoundTripLoadBalancing");
            if !is_on {
                return;
            }

            let endpoints = self.endpoints().await;
            if !endpoints.is_empty() {
                readdress(request, endpoints[rand::random_range(0..endpoints.len())].clone());
            }
        })
    }

    async fn endpoints(&self) -> Arc<[Authority]> {
        let known = self.endpoints.lock().clone();
        if let Some((found_at, endpoints)) = known
            && found_at.elapsed() < ENDPOINTS_AGE_MAX
        {
            return endpoints;
        }

        let endpoints: Arc<[Authority]> = self.look_up().await.unwrap_or_default().into();
        *self.endpoints.lock() = Some((Instant::now(), Arc::clone(&endpoints)));
        endpoints
    }

    async fn look_up(&self) -> Option<Vec<Authority>> {
        let ServiceReference { namespace, name, port } = &self.service;
        let service = self.egress.objects.cached("", "services", namespace, name).await.ok()??;
        let ready = self.egress.endpoints(&service, &port.to_string()).await.ok()?;
        ready.iter().map(|one| one.endpoint.to_string().parse().ok()).collect()
    }
}

fn readdress(request: &mut Request<Bytes>, endpoint: Authority) {
    let mut parts = request.uri().clone().into_parts();
    let host = parts.authority.replace(endpoint).and_then(|name| HeaderValue::from_str(name.as_str()).ok());
    if let (Some(host), Ok(uri)) = (host, Uri::from_parts(parts)) {
        request.headers_mut().insert(HOST, host);
        *request.uri_mut() = uri;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_to_an_endpoint_keeps_its_path_and_the_services_name() {
        let mut request = Request::post("https://hook.default.svc:443/a?timeout=1s").body(Bytes::new()).unwrap();

        readdress(&mut request, Authority::from_static("[fd00::1]:8443"));

        assert_eq!(request.uri().to_string(), "https://[fd00::1]:8443/a?timeout=1s");
        assert_eq!(request.headers()[HOST], "hook.default.svc:443");
    }
}
