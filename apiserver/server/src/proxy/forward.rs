//! One proxied request.

use super::streams::StreamPermit;
use crate::egress::{Connection, EgressError};
use crate::http::{Body, InboundBody, Peer, Reply, Upgrade};
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// Time the backend may take to send its response headers.
const RESPONSE_HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Headers that concern one hop only (RFC 9110, 7.6.1), and credentials, which are ours alone.
const DROPPED: [&str; 12] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "host",
    "authorization",
    "x-xebec-fence",
];

/// Where a request goes.
pub struct Target {
    /// An open connection to the backend.
    pub connection: Connection,
    /// The backend's `Host` header.
    pub authority: String,
    /// Path and query at the backend.
    pub path: String,
    /// Headers that the API server adds, in place of any of the same name that the client sent.
    pub headers: HeaderMap,
    /// Held until the response or the upgraded connection ends.
    pub permit: Option<StreamPermit>,
}

/// Sends `request` to `target`, and the response back.
pub async fn forward(request: Request<InboundBody>, target: Target) -> Result<Reply, Status> {
    let Target { connection, authority, path, headers, permit } = target;
    let (mut head, body) = request.into_parts();
    let upgrade = upgrade_of(&head.headers);
    let client = Upgrade::take(&mut head.extensions);

    let mut outgoing = Request::new(body);
    *outgoing.method_mut() = head.method;
    *outgoing.uri_mut() = path.parse().map_err(|error| Status::bad_request(format!("{path}: {error}")))?;
    *outgoing.version_mut() = Version::HTTP_11;

    copy_headers(&head.headers, outgoing.headers_mut());
    outgoing.headers_mut().extend(headers);
    if let Some(peer) = head.extensions.get::<Arc<Peer>>() {
        append_forwarded_for(outgoing.headers_mut(), peer.address.ip());
    }
    outgoing.headers_mut().insert(HOST, HeaderValue::from_str(&authority).map_err(|error| EgressError::of(&error))?);
    if let Some(protocol) = &upgrade {
        outgoing.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        outgoing.headers_mut().insert(UPGRADE, protocol.clone());
    }

    let response = match tokio::time::timeout(RESPONSE_HEADER_TIMEOUT, connection.send(outgoing)).await {
        Ok(response) => response?,
        Err(_) => return Err(Status::timeout("the backend did not respond in time", 0)),
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some(client) = client else {
            return Err(Status::bad_request("this connection cannot be upgraded"));
        };
        return Ok(switch(client, response, permit));
    }

    let (head, body) = response.into_parts();
    let body = body.map_frame(move |frame| {
        let _held_by_the_body = &permit;
        frame
    });
    let mut reply = Response::new(body.map_err(|error| Box::new(error) as Box<_>).boxed_unsync());
    *reply.status_mut() = head.status;
    copy_headers(&head.headers, reply.headers_mut());
    Ok(reply)
}

/// Joins the two upgraded connections and tells the client of the switch.
fn switch(client: Upgrade, mut response: Response<Incoming>, permit: Option<StreamPermit>) -> Reply {
    let server = hyper::upgrade::on(&mut response);
    let (head, _) = response.into_parts();

    client.spawn(async move |client| {
        let _permit = permit;
        Ok(xebec_client::relay::relay(client, TokioIo::new(server.await?)).await?)
    });

    let mut reply: Response<Body> = Response::new(crate::http::empty_body());
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    copy_headers(&head.headers, reply.headers_mut());
    reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    if let Some(protocol) = head.headers.get(UPGRADE) {
        reply.headers_mut().insert(UPGRADE, protocol.clone());
    }
    reply
}

/// Backends trust only the last address, so it must be the one that this server saw.
fn append_forwarded_for(headers: &mut HeaderMap, client: IpAddr) {
    let client = client.to_canonical().to_string();
    let claimed = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
    let addresses = claimed.chain([client.as_str()]).collect::<Vec<_>>().join(", ");
    headers.insert(FORWARDED_FOR, addresses.try_into().expect("header values and an address are a header value"));
}

fn upgrade_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let wanted = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .any(|value| value.split(',').any(|token| token.trim().eq_ignore_ascii_case("upgrade")));
    if wanted { headers.get(UPGRADE).cloned() } else { None }
}

fn copy_headers(from: &HeaderMap, to: &mut HeaderMap) {
    let is_identity = |name: &str| name.starts_with("impersonate-") || name.starts_with("x-remote-");
    let passes = |name: &HeaderName| !DROPPED.contains(&name.as_str()) && !is_identity(name.as_str());
    for (name, value) in from.iter().filter(|(name, _)| passes(name)) {
        to.append(name, value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_address_follows_all_claimed_ones() {
        for (claimed, expected) in
            [(&[][..], "127.0.0.1"), (&["192.0.2.1", "192.0.2.2"], "192.0.2.1, 192.0.2.2, 127.0.0.1")]
        {
            let mut headers: HeaderMap =
                claimed.iter().map(|value| (FORWARDED_FOR, HeaderValue::from_static(value))).collect();
            append_forwarded_for(&mut headers, "::ffff:127.0.0.1".parse().unwrap());
            assert_eq!(headers.get_all(FORWARDED_FOR).iter().collect::<Vec<_>>(), [expected]);
        }
    }
}
