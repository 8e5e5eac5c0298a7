//! Cluster DNS: which records the cluster's Services have, by the Kubernetes DNS specification 1.1.0.
//!
//! Names are lower case and without the final dot. The wire format is the shell's business.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The TTL of records, in seconds (CoreDNS's default for `kubernetes`).
pub const TTL_SECONDS: u32 = 5;
/// The version of the specification, answered as TXT `dns-version`.
const SPECIFICATION: &str = "1.1.0";
/// The namespace and name of the Service whose address the zone's name server has.
const DNS_SERVICE: (&str, &str) = ("kube-system", "kube-dns");
/// Aliases followed inside the cluster for one question.
const ALIASES_MAX: usize = 8;
/// SRV targets of a headless Service in one answer. No DNS message holds more.
const TARGETS_MAX: usize = 4096;

/// The query type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// An IPv4 address.
    A,
    /// A service location.
    Srv,
    /// A name for an address.
    Ptr,
    /// Text.
    Txt,
    /// The zone's authority.
    Soa,
    /// The zone's name server.
    Ns,
    /// An alias.
    Cname,
    /// Everything.
    Any,
    /// Something this zone never has.
    Other,
    /// An IPv6 address.
    Aaaa,
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// Its name.
    pub name: String,
    /// Its data.
    pub data: Data,
}

/// A record's data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// An address.
    A(Ipv4Addr),
    /// Where a service is.
    Srv {
        /// Of 65535, shared evenly among the targets.
        weight: u16,
        /// Port.
        port: u16,
        /// Host.
        target: String,
    },
    /// The name of an address.
    Ptr(String),
    /// The name to look for instead.
    Cname(String),
    /// Text.
    Txt(String),
    /// The zone's name server.
    Ns(String),
    /// The zone's authority: see [`Records::domain`].
    Soa,
    /// An IPv6 address.
    Aaaa(Ipv6Addr),
}

impl From<IpAddr> for Data {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self::A(address),
            IpAddr::V6(address) => Self::Aaaa(address),
        }
    }
}

/// The answer to a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Records, and further ones that the asker will want next.
    Found {
        /// The answer.
        answers: Vec<Record>,
        /// Addresses of SRV targets.
        additionals: Vec<Record>,
    },
    /// The name exists, but has nothing of this type.
    NoData,
    /// The name does not exist.
    NoName,
    /// The name is none of this cluster's.
    NotOurs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Port {
    name: String,
    protocol: String,
    number: u16,
}

/// A ready endpoint of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Backend {
    label: String,
    address: IpAddr,
    /// Shared by the backends of one slice.
    ports: Arc<[Port]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Entry {
    Cluster { addresses: Vec<IpAddr>, ports: Vec<Port>, backends: Vec<Backend> },
    Headless(Vec<Backend>),
    External(String),
}

impl Entry {
    fn cluster_ips(&self) -> &[IpAddr] {
        match self {
            Self::Cluster { addresses, .. } => addresses,
            Self::Headless(_) | Self::External(_) => &[],
        }
    }

    /// Each has a name below the Service's. The specification requires that of headless Services; CoreDNS does it for all.
    fn backends(&self) -> &[Backend] {
        match self {
            Self::Cluster { backends, .. } | Self::Headless(backends) => backends,
            Self::External(_) => &[],
        }
    }
}

/// All records of the cluster; changed Service by Service.
#[derive(Debug)]
pub struct Records {
    domain: String,
    services: BTreeMap<(String, String), Entry>,
    /// Names per address, with the Service each comes from.
    reverse: HashMap<IpAddr, BTreeSet<(String, String, String)>>,
}

impl Records {
    /// No records, for a cluster of this domain (`cluster.local`).
    pub fn new(domain: &str) -> Self {
        let domain = domain.trim_matches('.').to_ascii_lowercase();
        Self { domain, services: BTreeMap::new(), reverse: HashMap::new() }
    }

    /// The cluster's domain, which is the zone.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Replaces the records of one Service; `slices` are its own.
    pub fn set<'a>(&mut self, service: &Service, slices: impl IntoIterator<Item = &'a EndpointSlice>) {
        let namespace = service.metadata.namespace.clone().unwrap_or_default();
        let name = service.metadata.name.clone().unwrap_or_default();
        self.remove(&namespace, &name);
        let Some(entry) = entry(service, slices) else { return };

        let service_name = format!("{name}.{namespace}.svc.{}", self.domain);
        let of_service = entry.cluster_ips().iter().map(|address| (*address, service_name.clone()));
        let of_backends =
            entry.backends().iter().map(|backend| (backend.address, format!("{}.{service_name}", backend.label)));
        for (address, pointer) in of_service.chain(of_backends) {
            self.reverse.entry(address).or_default().insert((pointer, namespace.clone(), name.clone()));
        }

        self.services.insert((namespace, name), entry);
    }

    /// Removes the records of one Service.
    pub fn remove(&mut self, namespace: &str, name: &str) {
        let Some(entry) = self.services.remove(&(namespace.to_owned(), name.to_owned())) else { return };

        let of_backends = entry.backends().iter().map(|backend| backend.address);
        for address in entry.cluster_ips().iter().copied().chain(of_backends) {
            if let Some(names) = self.reverse.get_mut(&address) {
                names.retain(|(_, of_namespace, of_name)| {
                    (of_namespace.as_str(), of_name.as_str()) != (namespace, name)
                });
                if names.is_empty() {
                    self.reverse.remove(&address);
                }
            }
        }
    }

    /// Answers a question. `name` is taken without regard to case and final dot.
    pub fn answer(&self, name: &str, kind: Type) -> Answer {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        if let Some(address) = reversed_address(&name) {
            return self.answer_reverse(&name, address, kind);
        }
        if name == self.domain {
            return self.answer_apex(kind);
        }

        let Some(inner) = name.strip_suffix(&self.domain).and_then(|rest| rest.strip_suffix('.')) else {
            return Answer::NotOurs;
        };
        let labels: Vec<&str> = inner.split('.').collect();
        match labels.as_slice() {
            ["dns-version"] => one(&name, Data::Txt(SPECIFICATION.to_owned()), kind),
            ["ns", "dns"] => self.answer_service(&name, &[], DNS_SERVICE, kind),
            ["svc" | "pod"] => Answer::NoData,
            [namespace, "svc"] => self.answer_namespace(namespace),
            [namespace, "pod"] => self.answer_namespace(namespace),
            [pod, _, "pod"] => dashed_address(pod).map_or(Answer::NoName, |address| answer_pod(&name, address, kind)),
            [head @ .., service, namespace, "svc"] => self.answer_service(&name, head, (*namespace, *service), kind),
            _ => Answer::NoName,
        }
    }

    fn answer_apex(&self, kind: Type) -> Answer {
        let ns = Data::Ns(format!("ns.dns.{}", self.domain));
        match kind {
            Type::Soa => one(&self.domain, Data::Soa, kind),
            Type::Ns => one(&self.domain, ns, kind),
            Type::Any => found(vec![record(&self.domain, Data::Soa), record(&self.domain, ns)]),
            _ => Answer::NoData,
        }
    }

    fn answer_reverse(&self, name: &str, address: IpAddr, kind: Type) -> Answer {
        let Some(names) = self.reverse.get(&address) else { return Answer::NotOurs };
        if !matches!(kind, Type::Ptr | Type::Any) {
            return Answer::NoData;
        }
        let names: BTreeSet<&String> = names.iter().map(|(pointer, _, _)| pointer).collect();
        found(names.into_iter().map(|pointer| record(name, Data::Ptr(pointer.clone()))).collect())
    }

    fn answer_namespace(&self, namespace: &str) -> Answer {
        let first = self.services.range((namespace.to_owned(), String::new())..).next();
        if first.is_some_and(|((found, _), _)| found == namespace) { Answer::NoData } else { Answer::NoName }
    }

    fn answer_service(&self, name: &str, head: &[&str], (namespace, service): (&str, &str), kind: Type) -> Answer {
        let Some(entry) = self.services.get(&(namespace.to_owned(), service.to_owned())) else {
            return Answer::NoName;
        };

        let base = format!("{service}.{namespace}.svc.{}", self.domain);
        match (head, entry) {
            ([], Entry::External(target)) => self.answer_alias(name, target, kind),
            (_, Entry::Headless(backends)) if backends.is_empty() => Answer::NoName,
            ([], _) => self.answer_hosts(name, &base, entry, kind),
            ([port, protocol], _) => match (port.strip_prefix('_'), protocol.strip_prefix('_')) {
                (Some(port), Some(protocol)) => {
                    let wanted = |candidate: &Port| candidate.name == port && candidate.protocol == protocol;
                    let (answers, additionals) = locations(name, &base, entry, &wanted);
                    match kind {
                        _ if answers.is_empty() => Answer::NoName,
                        Type::Srv | Type::Any => Answer::Found { answers, additionals },
                        _ => records_of_type(name, additionals.into_iter().map(|target| target.data), kind),
                    }
                }
                _ => Answer::NoName,
            },
            // The non-terminal above port names.
            (["_tcp" | "_udp" | "_sctp"], Entry::Cluster { .. } | Entry::Headless(_)) => Answer::NoData,
            ([label], _) => {
                let hosts = entry.backends().iter().filter(|backend| backend.label == *label);
                let backends: Vec<Backend> = hosts.cloned().collect();
                if backends.is_empty() {
                    return Answer::NoName;
                }
                self.answer_hosts(name, &base, &Entry::Headless(backends), kind)
            }
            _ => Answer::NoName,
        }
    }

    fn answer_hosts(&self, name: &str, base: &str, entry: &Entry, kind: Type) -> Answer {
        let addresses: BTreeSet<IpAddr> = match entry {
            Entry::Cluster { addresses, .. } => addresses.iter().copied().collect(),
            Entry::Headless(backends) => backends.iter().map(|backend| backend.address).collect(),
            Entry::External(_) => BTreeSet::new(),
        };
        let answers: Vec<Record> = addresses
            .into_iter()
            .filter(|address| kind == Type::Any || address.is_ipv4() == (kind == Type::A))
            .map(|address| record(name, address.into()))
            .collect();
        match kind {
            Type::A | Type::Aaaa | Type::Any if !answers.is_empty() => found(answers),
            Type::Srv => match locations(name, base, entry, &|_| true) {
                (answers, _) if answers.is_empty() => Answer::NoData,
                (answers, additionals) => Answer::Found { answers, additionals },
            },
            _ => Answer::NoData,
        }
    }

    /// An ExternalName; inside the cluster the alias is followed.
    fn answer_alias(&self, name: &str, target: &str, kind: Type) -> Answer {
        let mut answers = vec![record(name, Data::Cname(target.to_owned()))];
        let mut next = target.to_owned();
        while !matches!(kind, Type::Cname | Type::Any) && answers.len() < ALIASES_MAX {
            let Some(Entry::External(target)) = self.entry_of(&next) else {
                if let Answer::Found { answers: more, .. } = self.answer(&next, kind) {
                    answers.extend(more);
                }
                break;
            };
            answers.push(record(&next, Data::Cname(target.clone())));
            next.clone_from(target);
        }
        found(answers)
    }

    fn entry_of(&self, name: &str) -> Option<&Entry> {
        let inner = name.strip_suffix(&self.domain)?.strip_suffix(".svc.")?;
        let (service, namespace) = inner.split_once('.')?;
        self.services.get(&(namespace.to_owned(), service.to_owned()))
    }
}

fn record(name: &str, data: Data) -> Record {
    Record { name: name.to_owned(), data }
}

fn found(answers: Vec<Record>) -> Answer {
    Answer::Found { answers, additionals: Vec::new() }
}

/// A name with exactly one record.
fn one(name: &str, data: Data, kind: Type) -> Answer {
    records_of_type(name, [data], kind)
}

fn records_of_type(name: &str, all: impl IntoIterator<Item = Data>, kind: Type) -> Answer {
    let fits = |data: &Data| {
        matches!(
            (data, kind),
            (_, Type::Any)
                | (Data::A(_), Type::A)
                | (Data::Aaaa(_), Type::Aaaa)
                | (Data::Txt(_), Type::Txt)
                | (Data::Soa, Type::Soa)
                | (Data::Ns(_), Type::Ns)
        )
    };
    let answers: Vec<Record> = all.into_iter().filter(fits).map(|data| record(name, data)).collect();
    if answers.is_empty() { Answer::NoData } else { found(answers) }
}

/// As with CoreDNS, a pod's name is also its own SRV target.
fn answer_pod(name: &str, address: IpAddr, kind: Type) -> Answer {
    if kind != Type::Srv {
        return one(name, address.into(), kind);
    }
    let location = Data::Srv { weight: 100, port: 0, target: name.to_owned() };
    Answer::Found { answers: vec![record(name, location)], additionals: vec![record(name, address.into())] }
}

/// SRV records of the ports wanted, and the addresses of their targets.
fn locations(name: &str, base: &str, entry: &Entry, wanted: &dyn Fn(&Port) -> bool) -> (Vec<Record>, Vec<Record>) {
    let mut targets: BTreeSet<(u16, String, IpAddr)> = BTreeSet::new();
    match entry {
        Entry::Cluster { addresses, ports, .. } => {
            for port in ports.iter().filter(|port| wanted(port)) {
                targets.extend(addresses.iter().map(|address| (port.number, base.to_owned(), *address)));
            }
        }
        Entry::Headless(backends) => {
            let all = backends.chunk_by(|a, b| Arc::ptr_eq(&a.ports, &b.ports)).flat_map(|of_slice| {
                let ports = of_slice[0].ports.iter().filter(|port| wanted(port));
                ports.flat_map(move |port| of_slice.iter().map(move |backend| (port.number, backend)))
            });
            for (port, backend) in all.take(TARGETS_MAX) {
                targets.insert((port, format!("{}.{base}", backend.label), backend.address));
            }
        }
        Entry::External(_) => {}
    }

    let places: BTreeSet<(u16, &String)> = targets.iter().map(|(port, host, _)| (*port, host)).collect();
    let weight = u16::try_from(places.len()).map_or(1, |count| (100 / count.max(1)).max(1));
    let location = |(port, target): (u16, &String)| record(name, Data::Srv { weight, port, target: target.clone() });

    let hosts: BTreeSet<(&String, IpAddr)> = targets.iter().map(|(_, host, address)| (host, *address)).collect();
    let additionals = hosts.into_iter().map(|(host, address)| record(host, Data::from(address))).collect();
    (places.into_iter().map(location).collect(), additionals)
}

/// The address of a name below `in-addr.arpa` or `ip6.arpa`.
fn reversed_address(name: &str) -> Option<IpAddr> {
    let labels = |suffix: &str| Some(name.strip_suffix(suffix)?.rsplit('.').collect::<Vec<_>>());
    if let Some(octets) = labels(".in-addr.arpa") {
        return octets.join(".").parse().ok();
    }
    let nibbles =
        labels(".ip6.arpa").filter(|nibbles| nibbles.len() == 32 && nibbles.iter().all(|nibble| nibble.len() == 1))?;
    Some(Ipv6Addr::from_bits(u128::from_str_radix(&nibbles.concat(), 16).ok()?).into())
}

/// `10-244-1-5` or `fd00--5` as an address.
fn dashed_address(label: &str) -> Option<IpAddr> {
    [".", ":"].into_iter().find_map(|separator| label.replace('-', separator).parse().ok())
}

fn entry<'a>(service: &Service, slices: impl IntoIterator<Item = &'a EndpointSlice>) -> Option<Entry> {
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return Some(Entry::External(spec.external_name.as_ref()?.trim_end_matches('.').to_ascii_lowercase()));
    }
    if spec.cluster_ip.as_deref() == Some("None") {
        return Some(Entry::Headless(backends(slices)));
    }

    let families = spec.cluster_ips.iter().flatten().chain(&spec.cluster_ip);
    let addresses: BTreeSet<IpAddr> = families.filter_map(|address| address.parse().ok()).collect();
    let ports = spec.ports.iter().flatten().filter_map(|port| {
        let number = u16::try_from(port.port).ok()?;
        Some(self::port(port.name.as_deref(), port.protocol.as_deref(), number))
    });

    Some(Entry::Cluster {
        addresses: addresses.into_iter().collect(),
        ports: ports.collect(),
        backends: backends(slices),
    })
}

fn port(name: Option<&str>, protocol: Option<&str>, number: u16) -> Port {
    Port {
        name: name.unwrap_or_default().to_ascii_lowercase(),
        protocol: protocol.unwrap_or("TCP").to_ascii_lowercase(),
        number,
    }
}

fn backends<'a>(slices: impl IntoIterator<Item = &'a EndpointSlice>) -> Vec<Backend> {
    let mut backends = Vec::new();
    for slice in slices {
        let ports: Arc<[Port]> = slice
            .ports
            .iter()
            .flatten()
            .filter_map(|candidate| {
                let number = u16::try_from(candidate.port?).ok()?;
                Some(port(candidate.name.as_deref(), candidate.protocol.as_deref(), number))
            })
            .collect();

        for endpoint in &slice.endpoints {
            // Ready ones only; `publishNotReadyAddresses` has made the others ready in the slice already.
            if endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(false) {
                continue;
            }
            for address in endpoint.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()) {
                let label = endpoint.hostname.clone().filter(|hostname| !hostname.is_empty());
                let label =
                    label.map_or_else(|| address.to_string().replace(['.', ':'], "-"), |l| l.to_ascii_lowercase());
                backends.push(Backend { label, address, ports: ports.clone() });
            }
        }
    }
    backends
}

#[cfg(test)]
#[path = "dns_tests.rs"]
mod tests;
