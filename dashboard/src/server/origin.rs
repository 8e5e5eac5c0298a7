//! Refuses requests that another site's page has made: by `Host` against DNS rebinding, and by `Origin` and
//! `Sec-Fetch-Site` against cross-site request forgery.

use std::net::IpAddr;

use http::{HeaderMap, Method, header, uri::Authority};

/// The origins under which the dashboard is served. The port is free, so that a forwarded one works.
pub struct Origins {
    scheme: &'static str,
    /// Names, addresses, and wildcards such as `*.example.com`.
    hosts: Vec<String>,
}

/// Why a request is rejected before it is authenticated.
#[derive(Debug, thiserror::Error)]
pub enum OriginError {
    #[error("the Host header does not name this dashboard; see --allowed-host")]
    UnknownHost,
    #[error("requests from another origin are refused")]
    CrossOrigin,
}

impl Origins {
    pub fn loopback(address: IpAddr) -> Self {
        let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned(), address.to_string()];
        Self { scheme: "http", hosts: hosts.into() }
    }

    pub fn tls(hosts: Vec<String>) -> Self {
        Self { scheme: "https", hosts }
    }

    /// The reason to refuse a request, if there is one.
    pub fn check(&self, method: &Method, headers: &HeaderMap) -> Result<(), OriginError> {
        let value = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = value("host").unwrap_or_default();
        if !self.allows(host) {
            return Err(OriginError::UnknownHost);
        }

        let has_effect = !matches!(*method, Method::GET | Method::HEAD) || headers.contains_key(header::UPGRADE);
        let follows_link = value("sec-fetch-mode") == Some("navigate") && value("sec-fetch-dest") == Some("document");
        let is_own = match (value("origin"), value("sec-fetch-site")) {
            (Some(origin), _) => origin.eq_ignore_ascii_case(&format!("{}://{host}", self.scheme)),
            (None, _) if has_effect => false,
            (None, site) => matches!(site, None | Some("none" | "same-origin")) || follows_link,
        };
        if is_own { Ok(()) } else { Err(OriginError::CrossOrigin) }
    }

    fn allows(&self, host: &str) -> bool {
        // An authority may have user information, which a Host header must not.
        if host.contains('@') {
            return false;
        }
        let Ok(authority) = host.parse::<Authority>() else { return false };

        let name = authority.host().trim_matches(['[', ']']);
        let parent = name.split_once('.').map(|(_, parent)| parent);
        self.hosts.iter().any(|allowed| match allowed.strip_prefix("*.") {
            Some(domain) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain)),
            None => allowed.eq_ignore_ascii_case(name),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(origins: &Origins, method: Method, headers: &[(&'static str, &str)]) -> bool {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        origins.check(&method, &headers).is_ok()
    }

    #[test]
    fn only_the_dashboards_own_hosts_are_served() {
        let local = Origins::loopback([127, 0, 0, 1].into());
        let team = Origins::tls(vec!["*.example.com".into()]);
        for host in ["localhost:8642", "127.0.0.1:9000", "[::1]:8642"] {
            assert!(passes(&local, Method::GET, &[("host", host)]), "{host}");
        }
        for host in ["example.com", "localhost.example.com", "a@localhost", ""] {
            assert!(!passes(&local, Method::GET, &[("host", host)]), "{host}");
        }
        assert!(passes(&team, Method::GET, &[("host", "A.example.com")]));
        assert!(!passes(&team, Method::GET, &[("host", "a.b.example.com")]));
    }

    #[test]
    fn another_origin_may_only_link_to_a_page() {
        let local = Origins::loopback([127, 0, 0, 1].into());
        let check = |method, more: &[_]| passes(&local, method, &[&[("host", "localhost:8642")], more].concat());
        assert!(check(Method::POST, &[("origin", "http://localhost:8642")]));
        assert!(!check(Method::POST, &[("origin", "http://localhost:8000")]));
        assert!(!check(Method::POST, &[("origin", "null")]));
        assert!(!check(Method::POST, &[]));
        assert!(!check(Method::GET, &[("upgrade", "websocket")]));
        assert!(!check(Method::GET, &[("sec-fetch-site", "same-site"), ("sec-fetch-mode", "no-cors")]));
        let navigation =
            |to| [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate"), ("sec-fetch-dest", to)];
        assert!(check(Method::GET, &navigation("document")));
        assert!(!check(Method::GET, &navigation("iframe")));
    }
}
