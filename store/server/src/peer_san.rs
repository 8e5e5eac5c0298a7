//! Checks a peer's address against its certificate's SANs, so that a stolen certificate is useless elsewhere (etcd
//! `client/pkg/transport/listener_tls.go`, `checkSAN`).

use std::{io, net::IpAddr, time::Duration};

use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, future::BoxFuture, stream};
use hickory_resolver::{TokioResolver, net::NetError, proto::rr::RData};
use tokio::time::timeout;
use xebec_pki::Origin;

use crate::resolver::resolver;

/// Timeout for all DNS lookups of one check.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent DNS lookups per connection.
const LOOKUPS_AT_ONCE: usize = 8;

/// Why a peer is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SanMismatch {
    #[error(transparent)]
    Unreadable(#[from] xebec_pki::Error),
    #[error("failed to read the peer address: {0}")]
    Gone(#[from] io::Error),
    #[error(
        "peer address does not match the certificate's IP SANs; fix the certificate or set \
     --peer-skip-client-san-verification"
    )]
    OtherAddresses,
    #[error(
        "peer address does not match the certificate's SANs {0}; fix the certificate or set \
     --peer-skip-client-san-verification"
    )]
    NoneOf(String),
    #[error("DNS lookup timed out after {limit:?} while matching the peer address to the certificate's SANs {0}", limit = LOOKUPS_TIMEOUT)]
    Unknown(String),
    #[error("DNS lookup failed while matching the peer address to the certificate's SANs {0}: {1}")]
    NoDns(String, NetError),
}

/// Checks a verified certificate against the remote address. DNS is used only if no IP SAN matches.
pub(crate) async fn check(certificate: &[u8], address: IpAddr) -> Result<(), SanMismatch> {
    let hosts = match Origin::of(certificate, address)? {
        Origin::Confirmed => return Ok(()),
        Origin::Denied => return Err(SanMismatch::OtherAddresses),
        Origin::Hosts(hosts) => hosts,
    };
    let address = address.to_canonical();
    let names = || hosts.join(", ");
    let resolver = resolver().map_err(|error| SanMismatch::NoDns(names(), error))?;
    match timeout(LOOKUPS_TIMEOUT, is_one_of(&resolver, address, &hosts)).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err(SanMismatch::NoneOf(names())),
        Ok(Err(error)) => Err(SanMismatch::NoDns(names(), error)),
        Err(_) => Err(SanMismatch::Unknown(names())),
    }
}

/// Whether a forward or reverse lookup matches the address to one of `hosts`. Fails if there is no match and a name
/// server did not respond.
async fn is_one_of(resolver: &TokioResolver, address: IpAddr, hosts: &[String]) -> Result<bool, NetError> {
    let by_address: BoxFuture<'_, Result<bool, NetError>> = async move {
        let is_one = |name: &RData| match name {
            RData::PTR(name) => hosts.iter().any(|host| covers(host, &name.to_ascii())),
            _ => false,
        };
        let found = resolver.reverse_lookup(address).await;
        found.map(|found| found.answers().iter().any(|record| is_one(&record.data)))
    }
    .boxed();

    let by_name = |host: &String| {
        let host = host.clone();
        let found = async move { resolver.lookup_ip(host.as_str()).await };
        found.map_ok(move |found| found.iter().any(|found| found == address)).boxed()
    };

    let mut lookups = vec![by_address];
    lookups.extend(hosts.iter().filter(|host| !host.starts_with("*.")).map(by_name));
    let mut answers = stream::iter(lookups).buffer_unordered(LOOKUPS_AT_ONCE);

    let mut failure = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) if error.is_no_records_found() => {}
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(false), Err)
}

/// Whether a SAN matches a host name. As in etcd, a wildcard matches any depth.
fn covers(name: &str, host: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    match name.strip_prefix('*') {
        Some(domain) if domain.starts_with('.') => host.ends_with(domain),
        _ => host == name,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hickory_resolver::{Hosts, config::ResolverConfig, net::runtime::TokioRuntimeProvider};

    use super::*;

    #[test]
    fn a_wildcard_matches_all_subdomains() {
        assert!(covers("m1.example", "M1.example."));
        assert!(covers("*.example", "m1.example.") && covers("*.example", "m1.east.example."));
        assert!(!covers("*.example", "example.") && !covers("*.example", "m1.counterexample."));
        assert!(!covers("m1.example", "m2.example.") && !covers("*", "m1."));
    }

    #[tokio::test]
    async fn an_address_matches_by_forward_or_reverse_lookup() {
        let nobody = ResolverConfig::from_parts(None, Vec::new(), Vec::new());
        let builder = TokioResolver::builder_with_config(nobody, TokioRuntimeProvider::default());
        let mut resolver = builder.build().unwrap();

        let mut known = Hosts::default();
        known.read_hosts_conf(&b"10.0.0.1 m1.example\n10.0.0.2 m2.example other\nfd00::3 m3.example\n"[..]).unwrap();
        resolver.set_hosts(Arc::new(known));

        for (address, hosts, expected) in [
            ("10.0.0.1", &["m1.example"][..], Some(true)),
            ("10.0.0.1", &["m2.example", "m3.example"], Some(false)),
            ("10.0.0.2", &["m1.example", "other"], Some(true)),
            ("fd00::3", &["m3.example"], Some(true)),
            ("10.0.0.2", &["*.example"], Some(true)),
            // Only a name server could tell, and there is none.
            ("10.0.0.9", &["*.example", "unknown.example"], None),
        ] {
            let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
            let found = is_one_of(&resolver, address.parse().unwrap(), &hosts).await.ok();
            assert_eq!(found, expected, "{address} {hosts:?}");
        }
    }
}
