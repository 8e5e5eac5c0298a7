//! HTTP requests to containers, for probes and hooks. Certificates are not verified: upstream does not either, since a
//! container's certificate rarely names its pod address.

use std::time::Duration;

use bytes::Bytes;
use http::{Uri, header, response::Parts};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use k8s_openapi::{
    api::core::v1::{Container, HTTPGetAction},
    apimachinery::pkg::util::intstr::IntOrString,
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_util::task::AbortOnDropHandle;

/// The most redirects that are followed.
const REDIRECTS_MAX: usize = 10;
/// The most of a response that is read (upstream's `maxRespBodyLength`).
const BODY_BYTES_MAX: usize = 10 << 10;

/// A request to a container failed. The texts appear in Events.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("no port {0:?}")]
    Port(IntOrString),
    #[error("Get \"{target}\": {source}")]
    Transport { target: String, source: BoxError },
    #[error("HTTP probe failed with statuscode: {0}")]
    Status(u16),
    #[error("stopped after {} redirects", REDIRECTS_MAX)]
    Redirects,
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// The number of a port, named or not.
pub(super) fn port(port: &IntOrString, spec: &Container) -> Result<u16, RequestError> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => spec
            .ports
            .iter()
            .flatten()
            .find(|port| port.name.as_deref() == Some(name))
            .map(|port| port.container_port)
            .or_else(|| name.parse().ok()),
    };
    number.and_then(|number| u16::try_from(number).ok()).ok_or_else(|| RequestError::Port(port.clone()))
}

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Purpose {
    /// A status from 200 to 399 is a success; a redirect that is not followed gives a warning.
    Probe,
    /// Any response is a success. HTTPS falls back to HTTP, with a warning, if the server speaks that.
    Hook,
}

/// Sends the request, follows redirects on the same host, and returns a warning if there is one.
pub(super) async fn http_get(
    get: &HTTPGetAction,
    purpose: Purpose,
    spec: &Container,
    pod_ip: &str,
    limit: Duration,
) -> Result<Option<String>, RequestError> {
    let mut target = Target {
        purpose,
        is_tls: get.scheme.as_deref() == Some("HTTPS"),
        host: get.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(pod_ip).to_owned(),
        port: port(&get.port, spec)?,
        path: format!("/{}", get.path.as_deref().map_or("", |path| path.strip_prefix('/').unwrap_or(path))),
    };

    let attempt = async {
        let mut get = get.clone();
        let mut fallback = None;
        for _ in 0..REDIRECTS_MAX {
            let (response, body) = match target.get(&get).await {
                Ok(exchanged) => exchanged,
                Err(error) if purpose == Purpose::Hook && is_not_tls(&error) => {
                    target.is_tls = false;
                    get.http_headers
                        .get_or_insert_default()
                        .retain(|own| !own.name.eq_ignore_ascii_case("authorization"));
                    fallback = Some(format!(
                        "request to HTTPS lifecycle hook {} got HTTP response, retry with HTTP succeeded",
                        target.authority()
                    ));
                    continue;
                }
                Err(source) => {
                    let target = format!("{}{}", target.authority(), target.path);
                    return Err(RequestError::Transport { target, source });
                }
            };

            let status = response.status;
            let location = if status.is_redirection() { response.headers.get(header::LOCATION) } else { None };
            let location = location.and_then(|location| location.to_str().ok());
            match location.and_then(|location| target.redirected(location)) {
                Some(next) => target = next,
                None if status.is_success() || purpose == Purpose::Hook => return Ok(fallback),
                None if status.is_redirection() => {
                    return Ok(Some(format!(
                        "Probe terminated redirects, Response body: {}",
                        String::from_utf8_lossy(&body)
                    )));
                }
                None => return Err(RequestError::Status(status.as_u16())),
            }
        }
        Err(RequestError::Redirects)
    };

    tokio::time::timeout(limit, attempt).await.map_err(|_| RequestError::TimedOut(limit))?
}

fn is_not_tls(error: &BoxError) -> bool {
    let tls = error.downcast_ref::<std::io::Error>().and_then(|error| error.get_ref()?.downcast_ref());
    matches!(tls, Some(rustls::Error::InvalidMessage(_)))
}

/// A path and query with the bytes escaped that a URL cannot have.
fn escaped(path: &str) -> String {
    const INVALID: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`');
    utf8_percent_encode(path, INVALID).to_string()
}

#[derive(Clone, Debug)]
struct Target {
    purpose: Purpose,
    is_tls: bool,
    host: String,
    port: u16,
    /// With the query.
    path: String,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl Target {
    fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Where a `Location` leads; `None` for another host, to which a container must not be able to send the node.
    fn redirected(&self, location: &str) -> Option<Self> {
        let location = location.split('#').next()?;
        let absolute = match location {
            _ if location.starts_with("//") => format!("{}:{location}", if self.is_tls { "https" } else { "http" }),
            _ if location.starts_with('/') => return Some(Self { path: location.to_owned(), ..self.clone() }),
            _ if location.split(['/', '?']).next()?.ends_with(':') => location.to_owned(),
            _ => {
                let (dir, _) = self.path.split('?').next()?.rsplit_once('/')?;
                return Some(Self { path: format!("{dir}/{location}"), ..self.clone() });
            }
        };

        let uri: Uri = absolute.parse().ok()?;
        let is_tls = uri.scheme_str() == Some("https");
        (uri.host()?.trim_matches(['[', ']']) == self.host).then(|| Self {
            purpose: self.purpose,
            is_tls,
            host: self.host.clone(),
            port: uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 }),
            path: uri.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
        })
    }

    async fn get(&self, get: &HTTPGetAction) -> Result<(Parts, Bytes), BoxError> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        if !self.is_tls {
            return self.exchange(get, stream).await;
        }
        let connector = tokio_rustls::TlsConnector::from(super::probe_tls::client_config());
        self.exchange(get, connector.connect(ServerName::try_from(self.host.clone())?, stream).await?).await
    }

    async fn exchange<S>(&self, get: &HTTPGetAction, stream: S) -> Result<(Parts, Bytes), BoxError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let _driver = AbortOnDropHandle::new(tokio::spawn(connection));

        let own = get.http_headers.as_deref().unwrap_or_default();
        let program = if self.purpose == Purpose::Hook { "kube-lifecycle" } else { "kube-probe" };
        let agent = &format!("{program}/{}", xebec_api::version::RELEASE);
        let defaults =
            [("host", &*self.authority()), ("user-agent", agent), ("accept", "*/*"), ("connection", "close")]
                .map(|(name, value)| (name, value.to_owned()));
        let defaults =
            defaults.into_iter().filter(|(name, _)| !own.iter().any(|own| own.name.eq_ignore_ascii_case(name)));
        let headers = defaults.chain(own.iter().map(|own| (own.name.as_str(), own.value.clone())));
        // An empty value turns one of these two off.
        let headers = headers
            .filter(|(name, value)| !value.is_empty() || !["accept", "user-agent"].contains(&&*name.to_lowercase()));

        let mut request = Request::get(escaped(&self.path));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let (parts, body) = sender.send_request(request.body(Empty::<Bytes>::new())?).await?.into_parts();

        // Only the status decides, so a body that is too long or cut short is no failure.
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map(|body| body.to_bytes());
        Ok((parts, body.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use axum::{Router, http::StatusCode, response::Redirect, routing::get};

    use super::*;

    #[tokio::test]
    async fn a_hook_takes_any_status_and_falls_back_to_http_without_credentials() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let action = serde_json::json!({"scheme": "HTTPS", "port": listener.local_addr().unwrap().port(), "path": "/a b",
            "httpHeaders": [{"name": "Authorization", "value": "secret"}, {"name": "Accept", "value": ""}]});
        let (seen, mut requests) = tokio::sync::mpsc::channel(1);
        let respond = move |request: http::request::Parts| {
            seen.try_send(request).unwrap();
            std::future::ready(StatusCode::SERVICE_UNAVAILABLE)
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());

        let action = serde_json::from_value(action).unwrap();
        let warning =
            http_get(&action, Purpose::Hook, &Container::default(), "127.0.0.1", Duration::from_secs(60)).await;
        assert!(warning.unwrap().unwrap().contains("got HTTP response"));
        let request = requests.recv().await.unwrap();
        assert_eq!(request.uri.path(), "/a%20b");
        assert_eq!(request.headers.keys().collect::<Vec<_>>(), ["host", "user-agent", "connection"]);
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_only() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let to = |location: String| get(move || std::future::ready(Redirect::to(&location)));
        let routes = Router::new()
            .route("/a/down", get(async || StatusCode::INTERNAL_SERVER_ERROR))
            .route("/a/relative", to("down".into()))
            .route("/absolute", to(format!("http://127.0.0.1:{port}/a/relative")))
            .route("/other-host", to(format!("http://localhost:{port}/a/down")))
            .route("/loop", to("/loop".into()));
        tokio::spawn(axum::serve(listener, routes).into_future());

        for (path, expected) in [
            ("absolute", Err("HTTP probe failed with statuscode: 500".to_owned())),
            ("/other-host", Ok(Some("Probe terminated redirects, Response body: ".to_owned()))),
            ("/loop", Err("stopped after 10 redirects".to_owned())),
        ] {
            let action =
                HTTPGetAction { path: Some(path.into()), port: IntOrString::Int(port.into()), ..Default::default() };
            assert_eq!(
                http_get(&action, Purpose::Probe, &Container::default(), "127.0.0.1", Duration::from_secs(60))
                    .await
                    .map_err(|error| error.to_string()),
                expected
            );
        }
    }
}
