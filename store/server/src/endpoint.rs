//! Parses and binds etcd's listen URLs.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream, lookup_host};
use tokio_util::either::Either;
use xebec_pki::TlsConnector;

use crate::run::Error;

/// A client's or peer's connection, before TLS.
pub(crate) type Wire = Either<TcpStream, UnixStream>;

/// A local address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// `host:port`.
    Tcp(String),
    /// A Unix socket.
    Socket(PathBuf),
}

/// A URL to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub place: Place,
    pub is_tls: bool,
}

/// The path of a `unix://` or `unixs://` URL. As in etcd, the host part belongs to the path (`server/embed/etcd.go`,
/// `configureClientListeners`), so `unix://run/etcd.sock` is relative.
fn socket_path(url: &str) -> Option<&Path> {
    let path = url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"))?;
    (!path.is_empty()).then(|| Path::new(path))
}

/// Whether a URL's scheme uses TLS.
pub(crate) fn is_encrypted(url: &str) -> bool {
    url.starts_with("https:") || url.starts_with("unixs:")
}

/// The address and connector for dialing a URL. A Unix socket counts as localhost.
pub(crate) fn way_to(url: &str, connector: TlsConnector) -> (&str, TlsConnector) {
    match socket_path(url) {
        None => (url, connector),
        Some(path) if is_encrypted(url) => ("https://localhost", connector.through_socket(path)),
        Some(path) => ("http://localhost", connector.through_socket(path)),
    }
}

impl Endpoint {
    /// Reads a URL as etcd's flags have them: `http://host:port`, `https://host:port`, `unix://path` or `unixs://path`.
    pub fn parse(url: &str) -> Result<Self, Error> {
        if let Some(path) = socket_path(url) {
            return Ok(Self { place: Place::Socket(path.to_owned()), is_tls: url.starts_with("unixs") });
        }
        let uri: http::Uri = url.parse().map_err(|error| Error::Flag(format!("{url}: {error}")))?;
        let is_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => {
                let known = "http://, https://, unix:// or unixs://";
                return Err(Error::Flag(format!("{url}: a URL must begin with {known}")));
            }
        };
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        if uri.port_u16().is_none() {
            return Err(Error::Flag(format!("{url}: a URL must name a port")));
        }
        Ok(Self { place: Place::Tcp(authority), is_tls })
    }
}

/// Whether a port accepts TLS, plain text, or both if its address was given with both schemes (etcd: cmux).
#[derive(Clone)]
pub(crate) enum Security {
    Plain,
    Tls(Arc<ServerConfig>),
    /// Both, distinguished by the first byte.
    Either(Arc<ServerConfig>),
}

/// A bound port.
pub(crate) struct Port {
    pub listener: Listener,
    pub security: Security,
}

/// What an endpoint is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Clients,
    Metrics,
    Peers,
}

impl Purpose {
    /// etcd's error text for a TLS URL without a certificate (`server/embed/etcd.go`).
    fn without_certificate(self) -> &'static str {
        match self {
            Self::Clients => "TLS key/cert (--cert-file, --key-file) must be provided for client url with HTTPS scheme",
            Self::Metrics => "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
            Self::Peers => {
                "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for peer url with HTTPS scheme"
            }
        }
    }
}

/// Binds all endpoints on the current runtime, with `tls` for those whose scheme requires it.
pub(crate) async fn bind(
    endpoints: &[Endpoint],
    purpose: Purpose,
    tls: Option<&Arc<ServerConfig>>,
) -> Result<Vec<Port>, Error> {
    let mut places: BTreeMap<&Place, Security> = BTreeMap::new();
    for endpoint in endpoints {
        let asked = match (endpoint.is_tls, tls) {
            (false, _) => Security::Plain,
            (true, Some(tls)) => Security::Tls(tls.clone()),
            (true, None) => {
                return Err(Error::Flag(format!("{}: {}", endpoint.place, purpose.without_certificate())));
            }
        };
        let both = match (places.remove(&endpoint.place), asked) {
            (Some(Security::Plain), Security::Tls(tls)) | (Some(Security::Tls(tls)), Security::Plain) => {
                Security::Either(tls)
            }
            (Some(before @ Security::Either(_)), _) => before,
            (_, asked) => asked,
        };
        places.insert(&endpoint.place, both);
    }

    let mut ports = Vec::new();
    for (place, security) in places {
        if matches!((place, &security), (Place::Socket(_), Security::Either(_))) {
            return Err(Error::Flag(format!("{place}: a socket is served with TLS or without, not both")));
        }
        let listeners = place.bind().await.map_err(|source| Error::Listen { address: place.to_string(), source })?;
        ports.extend(listeners.into_iter().map(|listener| Port { listener, security: security.clone() }));
    }

    Ok(ports)
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) => f.write_str(address),
            Self::Socket(path) => write!(f, "{}", path.display()),
        }
    }
}

impl Place {
    async fn bind(&self) -> io::Result<Vec<Listener>> {
        let name = match self {
            Self::Socket(path) => return Ok(vec![Listener::Socket(bind_socket(path).await?, path.clone())]),
            Self::Tcp(name) => name,
        };
        let addresses: Vec<SocketAddr> = lookup_host(name).await?.collect();
        let mut listeners = Vec::new();
        for address in addresses {
            match TcpListener::bind(address).await {
                Ok(listener) => listeners.push(Listener::Tcp(listener)),
                // "localhost" may name an address family that this machine lacks.
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    tracing::debug!(%address, %error, "not listening");
                }
                Err(error) => return Err(error),
            }
        }
        if listeners.is_empty() { Err(ErrorKind::AddrNotAvailable.into()) } else { Ok(listeners) }
    }
}

/// Binds a Unix socket, replacing a stale file left by a killed process.
async fn bind_socket(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            match UnixStream::connect(path).await {
                Err(refusal) if refusal.kind() == ErrorKind::ConnectionRefused => std::fs::remove_file(path)?,
                _ => return Err(error),
            }
            UnixListener::bind(path)
        }
        bound => bound,
    }
}

/// A TCP or Unix listener.
pub(crate) enum Listener {
    Tcp(TcpListener),
    /// With its path, which is removed on drop.
    Socket(UnixListener, PathBuf),
}

impl Listener {
    /// The next connection and its remote address.
    pub async fn accept(&self) -> io::Result<(Wire, String)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                Ok((Either::Left(stream), address.to_string()))
            }
            Self::Socket(listener, path) => {
                let (stream, _) = listener.accept().await?;
                Ok((Either::Right(stream), path.display().to_string()))
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Self::Socket(_, path) = self
            && let Err(error) = std::fs::remove_file(&*path)
        {
            tracing::debug!(path = %path.display(), %error, "socket file already removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(url: &str) -> (Place, bool) {
        let endpoint = Endpoint::parse(url).unwrap();
        (endpoint.place, endpoint.is_tls)
    }

    #[test]
    fn urls_are_read_as_etcd_reads_them() {
        assert_eq!(endpoint("http://localhost:2379"), (Place::Tcp("localhost:2379".to_owned()), false));
        assert_eq!(endpoint("https://[::1]:2379"), (Place::Tcp("[::1]:2379".to_owned()), true));
        assert_eq!(endpoint("unix:///run/etcd.sock"), (Place::Socket("/run/etcd.sock".into()), false));
        assert_eq!(endpoint("unixs://localhost:1"), (Place::Socket("localhost:1".into()), true));
        for wrong in ["localhost:2379", "http://localhost", "tcp://localhost:1", "unix://"] {
            assert!(Endpoint::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("unix://{}", dir.path().join("left.sock").display());
        let endpoints = [Endpoint::parse(&url).unwrap()];
        // Dropped without the listener that would remove it.
        drop(std::os::unix::net::UnixListener::bind(dir.path().join("left.sock")).unwrap());
        let ports = bind(&endpoints, Purpose::Clients, None).await.unwrap();
        assert!(matches!(bind(&endpoints, Purpose::Clients, None).await, Err(Error::Listen { .. })));
        drop(ports);
        assert!(!dir.path().join("left.sock").exists());
    }
}
