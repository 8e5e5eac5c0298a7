//! DNS discovery (etcd `server/embed/config.go`, `GetDNSClusterNames`; `client/pkg/srv/srv.go`): the SRV records
//! `_etcd-server-ssl._tcp.DOMAIN` and `_etcd-server._tcp.DOMAIN` list the members' peer addresses.

use hickory_resolver::proto::rr::{RData, RecordType};

use crate::{Flags, initial::is_same_place, resolver::resolver, run::Error};

/// SRV service names and their URL schemes.
const SERVICES: [(&str, &str); 2] = [("etcd-server-ssl", "https"), ("etcd-server", "http")];

/// The discovered cluster in `--initial-cluster` form.
///
/// # Errors
/// If DNS lists no members, or not this one.
pub(super) async fn first_members(domain: &str, service_name: Option<&str>, flags: &Flags) -> Result<String, Error> {
    let urls = peer_urls(domain, service_name).await?;
    let name = flags.name.clone();
    let advertised = flags.initial_advertise_peer_urls.clone();
    // Comparing URLs resolves names with the blocking system resolver.
    let named = tokio::task::spawn_blocking(move || {
        cluster(&urls, &name, |url| advertised.iter().any(|own| is_same_place(url, own)))
    });
    named.await.map_err(|error| Error::Discovery(error.to_string()))?
}

async fn peer_urls(domain: &str, service_name: Option<&str>) -> Result<Vec<String>, Error> {
    let suffix = service_name.map(|name| format!("-{name}")).unwrap_or_default();
    let resolver = resolver().map_err(|error| Error::Discovery(format!("failed to create a DNS resolver: {error}")))?;

    let mut urls = Vec::new();
    let mut failures = Vec::new();
    for (service, scheme) in SERVICES {
        let name = format!("_{service}{suffix}._tcp.{}.", domain.trim_end_matches('.'));
        match resolver.lookup(name.as_str(), RecordType::SRV).await {
            Ok(found) => urls.extend(found.answers().iter().filter_map(|record| match &record.data {
                RData::SRV(srv) => {
                    let host = srv.target.to_ascii();
                    Some(format!("{scheme}://{}:{}", host.trim_end_matches('.'), srv.port))
                }
                _ => None,
            })),
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }

    match urls.is_empty() {
        true => Err(Error::Discovery(format!("--discovery-srv: no members found in DNS: {}", failures.join("; ")))),
        false => Ok(urls),
    }
}

/// Names each URL: this member's with its own name, the others with their index until they publish theirs.
fn cluster(urls: &[String], name: &str, is_own: impl Fn(&str) -> bool) -> Result<String, Error> {
    let mut found = false;
    let members = urls.iter().map(|url| match is_own(url) {
        true => {
            found = true;
            format!("{name}={url}")
        }
        false => format!("{}={url}", url.split("://").last().unwrap_or(url)),
    });
    let cluster = members.collect::<Vec<_>>().join(",");
    match found {
        true => Ok(cluster),
        false => Err(Error::Discovery(format!(
            "--discovery-srv: no SRV record matches --initial-advertise-peer-urls: {}",
            urls.join(",")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_finds_itself_among_those_in_dns() {
        let urls = ["https://m0.example:2380", "https://m1.example:2380"].map(str::to_owned);
        let found = cluster(&urls, "m1", |url| url.contains("m1")).unwrap();
        assert_eq!(found, "m0.example:2380=https://m0.example:2380,m1=https://m1.example:2380");
        assert!(crate::initial::parse_cluster(&found).is_ok());
        assert!(cluster(&urls, "m2", |_| false).unwrap_err().to_string().contains("no SRV record matches"));
    }
}
