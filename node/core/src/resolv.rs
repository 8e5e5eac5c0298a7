//! `resolv.conf`, `/etc/hosts` and the host name of a pod (`pkg/kubelet/network/dns/dns.go`).

use std::{collections::BTreeSet, net::IpAddr};

use k8s_openapi::api::core::v1::{HostAlias, Pod};

use crate::pod;

/// Upstream's limits on what a `resolv.conf` holds.
const SERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const LINE_BYTES_MAX: usize = 2048;
const HOST_NAME_BYTES_MAX: usize = 63;

/// A resolver configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resolv {
    /// Name servers.
    pub servers: Vec<String>,
    /// Search domains.
    pub searches: Vec<String>,
    /// Options.
    pub options: Vec<String>,
}

/// Reads the host's `resolv.conf`.
pub fn parse(text: &str) -> Resolv {
    let mut found = Resolv::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let keyword = words.next();
        let rest = words.map(str::to_owned);
        match keyword {
            Some("nameserver") => found.servers.extend(rest.take(1)),
            // systemd-resolved writes `search .` for an empty list.
            Some("search") => {
                found.searches =
                    rest.filter(|domain| domain != ".").map(|domain| domain.trim_end_matches('.').to_owned()).collect()
            }
            Some("options") => {
                for option in rest {
                    set_option(&mut found.options, option);
                }
            }
            _ => {}
        }
    }
    found
}

/// The host's resolver as pods can use it. A loopback address would be the pod itself: if the host has no other server,
/// `behind_stub`, the list of servers that systemd-resolved forwards to, is taken instead.
pub fn reachable_from_pods(host: Resolv, behind_stub: Option<Resolv>) -> Resolv {
    let is_remote = |server: &String| !server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    let mut chosen = if host.servers.iter().any(is_remote) { host } else { behind_stub.unwrap_or(host) };
    chosen.servers.retain(is_remote);
    chosen
}

/// The pod's resolver configuration by its `dnsPolicy` and `dnsConfig`, with the reason and message of an Event for each thing
/// that the pod does not get.
pub fn for_pod(
    pod: &Pod,
    cluster_dns: &[IpAddr],
    domain: &str,
    host: &Resolv,
) -> (Resolv, Vec<(&'static str, String)>) {
    let spec = pod::spec(pod);
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let cluster = match policy {
        "ClusterFirstWithHostNet" => true,
        "ClusterFirst" => !pod::host_network(pod),
        _ => false,
    };

    let mut resolv = match policy {
        "None" => Resolv::default(),
        _ if cluster && !cluster_dns.is_empty() => {
            let own = [format!("{}.svc.{domain}", pod::namespace(pod)), format!("svc.{domain}"), domain.to_owned()];
            Resolv {
                servers: cluster_dns.iter().map(IpAddr::to_string).collect(),
                searches: own.into_iter().chain(host.searches.iter().cloned()).collect(),
                options: vec!["ndots:5".into()],
            }
        }
        _ => host.clone(),
    };

    if let Some(extra) = &spec.dns_config {
        resolv.servers.extend(extra.nameservers.iter().flatten().cloned());
        resolv.searches.extend(extra.searches.iter().flatten().cloned());
        for option in extra.options.iter().flatten() {
            let name = option.name.as_deref().unwrap_or_default();
            let text = match option.value.as_deref() {
                None | Some("") => name.to_owned(),
                Some(value) => format!("{name}:{value}"),
            };
            set_option(&mut resolv.options, text);
        }
    }

    let mut warnings = Vec::new();
    if cluster && cluster_dns.is_empty() {
        warnings.push((
            "MissingClusterDNS",
            "The node has no --cluster-dns. Falling back to \"Default\" policy.".to_owned(),
        ));
    }

    for (kind, list, entries_max) in
        [("Nameserver", &mut resolv.servers, SERVERS_MAX), ("Search Line", &mut resolv.searches, SEARCHES_MAX)]
    {
        let mut seen = BTreeSet::new();
        list.retain(|entry| seen.insert(entry.clone()));
        list.truncate(entries_max);
        while list.join(" ").len() > LINE_BYTES_MAX {
            list.pop();
        }

        if list.len() < seen.len() {
            warnings.push((
                "DNSConfigForming",
                format!("{kind} limits were exceeded, the applied line is: {}", list.join(" ")),
            ));
        }
    }
    (resolv, warnings)
}

fn set_option(options: &mut Vec<String>, option: String) {
    options.retain(|old| old.split(':').next() != option.split(':').next());
    options.push(option);
}

/// The pod's host name, and its full name if it has a subdomain.
pub fn host_name(pod: &Pod, domain: &str) -> (String, Option<String>) {
    let spec = pod::spec(pod);
    if let Some(name) = spec.hostname_override.clone().filter(|name| !name.is_empty()) {
        return (name, None);
    }

    let mut name = spec.hostname.clone().unwrap_or_else(|| pod::name(pod).to_owned());
    name.truncate(name.floor_char_boundary(HOST_NAME_BYTES_MAX));
    let name = name.trim_end_matches(['-', '.']).to_owned();

    let full = spec
        .subdomain
        .as_deref()
        .filter(|subdomain| !subdomain.is_empty())
        .map(|subdomain| format!("{name}.{subdomain}.{}.svc.{domain}", pod::namespace(pod)));
    (name, full)
}

/// The pod's `/etc/hosts`.
pub fn hosts(ips: &[String], name: &str, full: Option<&str>, aliases: &[HostAlias]) -> String {
    let mut text = String::from(
        "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n",
    );
    for ip in ips {
        match full {
            Some(full) => text += &format!("{ip}\t{full}\t{name}\n"),
            None => text += &format!("{ip}\t{name}\n"),
        }
    }
    text + &alias_lines(aliases)
}

/// The `/etc/hosts` of a host-network pod: the host's own, followed by the pod's aliases.
pub fn hosts_on_host_network(host: &str, aliases: &[HostAlias]) -> String {
    format!("# Kubernetes-managed hosts file (host network).\n{host}{}", alias_lines(aliases))
}

fn alias_lines(aliases: &[HostAlias]) -> String {
    let line =
        |alias: &HostAlias| format!("{}\t{}\n", alias.ip, alias.hostnames.as_deref().unwrap_or_default().join("\t"));
    let lines: String = aliases.iter().map(line).collect();
    if lines.is_empty() { lines } else { format!("\n# Entries added by HostAliases.\n{lines}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(spec: serde_json::Value, servers: &[&str], searches: &[&str], options: &[&str]) {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "d"}, "spec": spec})).unwrap();
        let host = parse("# c\nnameserver 9.9.9.9\nsearch corp\noptions rotate\n");
        let (found, _) = for_pod(&pod, &["10.96.0.10".parse().unwrap()], "cluster.local", &host);
        let words = |list: &[&str]| list.iter().map(|word| word.to_string()).collect::<Vec<_>>();
        assert_eq!(found, Resolv { servers: words(servers), searches: words(searches), options: words(options) });
    }

    #[test]
    fn the_hosts_file_is_normalized_and_what_does_not_fit_is_reported() {
        let host = parse(
            "nameserver 1 # first\nnameserver 2\nnameserver 3\nnameserver 4\nsearch a. a\noptions ndots:1 ndots:2",
        );
        let spec = json!({"dnsPolicy": "Default", "dnsConfig": {"options": [{"name": "edns0", "value": ""}]}});
        let (found, warnings) = for_pod(&serde_json::from_value(json!({"spec": spec})).unwrap(), &[], "", &host);
        assert_eq!(
            [found.servers, found.searches, found.options].map(|list| list.join(" ")),
            ["1 2 3", "a", "ndots:2 edns0"]
        );
        assert_eq!(warnings.iter().map(|(reason, _)| *reason).collect::<Vec<_>>(), ["DNSConfigForming"]);
    }

    #[test]
    fn dns_policies() {
        let cluster = ["d.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp"];
        check(json!({"containers": []}), &["10.96.0.10"], &cluster, &["ndots:5"]);
        check(json!({"containers": [], "hostNetwork": true}), &["9.9.9.9"], &["corp"], &["rotate"]);
        check(json!({"containers": [], "dnsPolicy": "Default"}), &["9.9.9.9"], &["corp"], &["rotate"]);
        let own = json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {
            "nameservers": ["1.1.1.1"], "searches": ["x"], "options": [{"name": "ndots", "value": "2"}]}});
        check(own, &["1.1.1.1"], &["x"], &["ndots:2"]);
    }

    #[test]
    fn host_names() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "d"},
            "spec": {"containers": [], "subdomain": "s"}}))
        .unwrap();
        let (name, full) = host_name(&pod, "cluster.local");
        assert_eq!((name.as_str(), full.as_deref()), ("p", Some("p.s.d.svc.cluster.local")));
        assert!(
            hosts(&["10.0.0.1".into()], &name, full.as_deref(), &[]).contains("10.0.0.1\tp.s.d.svc.cluster.local\tp\n")
        );
    }

    #[test]
    fn pods_get_the_servers_behind_the_stub_of_systemd_resolved() {
        let stub = parse("nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n");
        let behind = parse("nameserver 192.0.2.53\nnameserver ::1\nsearch .\n");
        let expected = Resolv { servers: vec!["192.0.2.53".into()], ..Resolv::default() };
        assert_eq!(reachable_from_pods(stub.clone(), Some(behind.clone())), expected);
        assert!(reachable_from_pods(stub, None).servers.is_empty());
        assert_eq!(reachable_from_pods(parse("nameserver 192.0.2.1"), Some(behind)).servers, ["192.0.2.1"]);
    }

    #[test]
    fn the_override_replaces_hostname_and_subdomain() {
        let spec = json!({"containers": [], "hostname": "h", "subdomain": "s", "hostnameOverride": "a.example"});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        assert_eq!(host_name(&pod, "cluster.local"), ("a.example".to_owned(), None));
    }
}
