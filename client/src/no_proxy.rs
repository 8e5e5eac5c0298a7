//! `NO_PROXY`, as Go reads it.

use std::net::IpAddr;

use ipnet::IpNet;

/// The servers that are reached without a proxy: domains, addresses and ranges, the first two with an optional port.
#[derive(Clone, Debug, Default)]
pub struct NoProxy(String);

impl NoProxy {
    /// `list` is the variable's value.
    pub fn new(list: &str) -> Self {
        Self(list.to_ascii_lowercase())
    }

    /// Loopback is always exempt.
    pub fn exempts(&self, host: &str, port: u16) -> bool {
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok();
        if host == "localhost" || address.is_some_and(|address| address.is_loopback()) {
            return true;
        }

        let port = format!(":{port}");
        self.0.split(',').map(str::trim).filter(|entry| !entry.is_empty()).any(|entry| {
            let name = entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['[', ']']);
            match address {
                _ if entry == "*" => true,
                Some(address) => {
                    name.parse() == Ok(address) || entry.parse::<IpNet>().is_ok_and(|range| range.contains(&address))
                }
                None => host == name || host.ends_with(&format!(".{}", name.trim_start_matches(['*', '.']))),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_domains_addresses_ranges_and_ports() {
        let list = NoProxy::new("a.test, .b.test,c.test:443,d.test:1,192.0.2.0/25,fd00::1,198.51.100.1:443,");
        for host in ["a.test", "x.A.test", "x.b.test", "c.test", "192.0.2.1", "[fd00::1]", "198.51.100.1", "localhost"]
        {
            assert!(list.exempts(host, 443), "{host}");
        }
        assert!(list.exempts("127.0.0.1", 443));
        for host in ["xa.test", "b.test", "d.test", "192.0.2.200"] {
            assert!(!list.exempts(host, 443), "{host}");
        }
    }
}
