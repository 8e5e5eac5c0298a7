//! The addresses that the `metal` provider gives to load balancers.

use std::{collections::BTreeSet, net::IpAddr, str::FromStr};

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::Service;

use super::service::ingress;

/// `FIRST-LAST`, a CIDR, or one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range(IpAddrRange, IpAddr, IpAddr);

impl FromStr for Range {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ends = if let Ok(net) = text.parse::<IpNet>() {
            // The pool is part of the link's subnet, so its own first and last addresses are usable.
            Some((net.network(), net.broadcast()))
        } else {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            first.trim().parse().ok().zip(last.trim().parse().ok())
        };

        match ends {
            Some((first @ IpAddr::V4(a), last @ IpAddr::V4(b))) if a <= b => {
                Ok(Self(Ipv4AddrRange::new(a, b).into(), first, last))
            }
            Some((first @ IpAddr::V6(a), last @ IpAddr::V6(b))) if a <= b => {
                Ok(Self(Ipv6AddrRange::new(a, b).into(), first, last))
            }
            _ => Err(format!("{text:?} is not an address, a CIDR, or a range such as 192.0.2.240-192.0.2.250")),
        }
    }
}

/// The addresses in a Service's status.
pub fn assigned(service: &Service) -> Vec<IpAddr> {
    ingress(service).iter().filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect()
}

/// One address for each of the Service's IP families: the requested one, the one that it has, or the first free one.
///
/// # Errors
/// The requested address cannot be given, or the pool has none left for a family that the Service needs.
pub fn allocate(
    pool: &[Range],
    service: &Service,
    has: &[IpAddr],
    taken: &BTreeSet<IpAddr>,
) -> Result<Vec<IpAddr>, String> {
    let spec = service.spec.clone().unwrap_or_default();
    let in_pool = |address: &IpAddr| pool.iter().any(|Range(_, first, last)| (first..=last).contains(&address));
    let families = spec.ip_families.unwrap_or_else(|| vec!["IPv4".into()]);
    let family_of = |address: &IpAddr| if address.is_ipv4() { "IPv4" } else { "IPv6" };

    let requested = spec.load_balancer_ip.filter(|text| !text.is_empty()).map(|text| match text.parse::<IpAddr>() {
        Ok(address) if taken.contains(&address) => {
            Err(format!("spec.loadBalancerIP {text} belongs to another Service"))
        }
        Ok(address) if in_pool(&address) && families.iter().any(|family| family == family_of(&address)) => Ok(address),
        _ => {
            Err(format!("spec.loadBalancerIP {text:?} is not in the address pool, or not of the Service's IP families"))
        }
    });
    let requested = requested.transpose()?;

    let mut addresses = Vec::new();
    for (index, family) in families.iter().enumerate() {
        let kept = requested.iter().chain(has).copied().filter(in_pool);
        let ranges = pool.iter().filter(|range| family_of(&range.1) == family).flat_map(|range| range.0);
        match kept.chain(ranges).find(|address| family_of(address) == family && !taken.contains(address)) {
            Some(address) => addresses.push(address),
            None if index > 0 && spec.ip_family_policy.as_deref() == Some("PreferDualStack") => {}
            None => return Err(format!("the address pool has no free {family} address")),
        }
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn given(spec: serde_json::Value, has: &[&str], taken: &[&str]) -> String {
        let pool = ["192.0.2.8-192.0.2.9", "fd00::/127"].map(|text| text.parse().unwrap());
        let parse = |all: &[&str]| all.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpAddr>>();
        let service = serde_json::from_value(json!({"spec": spec})).unwrap();
        let result = allocate(&pool, &service, &parse(has), &parse(taken).into_iter().collect());
        result.map_or_else(|error| error, |addresses| format!("{addresses:?}"))
    }

    #[test]
    fn a_service_keeps_its_address_and_never_gets_anothers() {
        assert_eq!(given(json!({}), &["192.0.2.9"], &[]), "[192.0.2.9]");
        assert_eq!(given(json!({}), &["198.51.100.1"], &["192.0.2.8"]), "[192.0.2.9]");
        assert_eq!(given(json!({"ipFamilies": ["IPv6", "IPv4"]}), &[], &["fd00::"]), "[fd00::1, 192.0.2.8]");
        assert_eq!(given(json!({"loadBalancerIP": "192.0.2.9"}), &["192.0.2.8"], &[]), "[192.0.2.9]");
        assert!(given(json!({"loadBalancerIP": "192.0.2.9"}), &[], &["192.0.2.9"]).contains("another Service"));
        assert!(given(json!({"loadBalancerIP": "192.0.2.1"}), &[], &[]).contains("not in the address pool"));
        assert!(given(json!({}), &[], &["192.0.2.8", "192.0.2.9"]).contains("no free IPv4"));
    }

    #[test]
    fn a_range_is_of_one_family_and_in_order() {
        for text in ["", "192.0.2.9-192.0.2.8", "192.0.2.1-fd00::1", "192.0.2.0/33"] {
            assert!(text.parse::<Range>().is_err(), "{text}");
        }
    }
}
