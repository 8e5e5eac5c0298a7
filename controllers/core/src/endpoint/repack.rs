//! The canonical form of an Endpoints object's subsets (upstream's `RepackSubsets`).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset};

/// Addresses that are visited at most. Subsets with overlapping ports can need the product of ports and addresses.
const VISITS_MAX: usize = 20_000;

/// Name, protocol, number and application protocol; `None` stands for a subset without ports.
type PortKey<'a> = Option<(Option<&'a str>, Option<&'a str>, i32, Option<&'a str>)>;
/// An IP and the UID of its target.
type AddressKey<'a> = (&'a str, Option<&'a str>);
/// Addresses, and whether each is ready.
type Backends<'a> = BTreeMap<AddressKey<'a>, bool>;

/// Puts each port into one subset, which it shares with the ports that have the same addresses. An address that is
/// listed as both ready and not ready is not ready.
///
/// The subsets are returned as they are beyond [`VISITS_MAX`], or if two ports of one name would share a subset, which
/// the API server rejects.
pub(super) fn repack(subsets: &[EndpointSubset]) -> Vec<EndpointSubset> {
    let mut originals: BTreeMap<AddressKey<'_>, &EndpointAddress> = BTreeMap::new();
    let mut groups: BTreeMap<Backends<'_>, BTreeSet<PortKey<'_>>> = BTreeMap::new();
    let mut visits = 0;
    for (indexes, ports) in ports_by_subsets(subsets) {
        let mut backends = Backends::new();
        for (address, is_ready) in indexes.iter().flat_map(|index| with_readiness(&subsets[*index])) {
            visits += 1;
            if visits > VISITS_MAX {
                return subsets.to_vec();
            }
            let key = (address.ip.as_str(), address.target_ref.as_ref().and_then(|target| target.uid.as_deref()));
            originals.entry(key).or_insert(address);
            *backends.entry(key).or_insert(true) &= is_ready;
        }
        if !backends.is_empty() {
            groups.entry(backends).or_default().extend(ports);
        }
    }

    let mut packed = Vec::new();
    for (backends, ports) in groups {
        let mut names = BTreeSet::new();
        if !ports.iter().flatten().all(|(name, ..)| names.insert(*name)) {
            return subsets.to_vec();
        }

        let mut subset = EndpointSubset::default();
        for (key, is_ready) in backends {
            let list = if is_ready { &mut subset.addresses } else { &mut subset.not_ready_addresses };
            list.get_or_insert_default().push(originals[&key].clone());
        }
        for (name, protocol, port, app_protocol) in ports.into_iter().flatten() {
            subset.ports.get_or_insert_default().push(EndpointPort {
                name: name.map(str::to_owned),
                protocol: protocol.map(str::to_owned),
                port,
                app_protocol: app_protocol.map(str::to_owned),
            });
        }
        packed.push(subset);
    }
    packed
}

/// The subset's addresses, and whether each is ready.
pub(super) fn with_readiness(subset: &EndpointSubset) -> impl Iterator<Item = (&EndpointAddress, bool)> {
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    ready.chain(subset.not_ready_addresses.iter().flatten().map(|address| (address, false)))
}

/// All ports, grouped by the indexes of the subsets that list them.
fn ports_by_subsets(subsets: &[EndpointSubset]) -> BTreeMap<Vec<usize>, Vec<PortKey<'_>>> {
    let mut listed_in: BTreeMap<PortKey<'_>, Vec<usize>> = BTreeMap::new();
    for (index, subset) in subsets.iter().enumerate() {
        if subset.ports.as_ref().is_none_or(Vec::is_empty) {
            listed_in.entry(None).or_default().push(index);
        }
        for port in subset.ports.iter().flatten() {
            let key = (port.name.as_deref(), port.protocol.as_deref(), port.port, port.app_protocol.as_deref());
            listed_in.entry(Some(key)).or_default().push(index);
        }
    }

    let mut grouped: BTreeMap<Vec<usize>, Vec<PortKey<'_>>> = BTreeMap::new();
    for (port, indexes) in listed_in {
        grouped.entry(indexes).or_default().push(port);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a subset. A digit is a port; 8 and 9 have no name. A letter is an address, in upper case if it is
    /// not ready.
    fn subsets(text: &str) -> Vec<EndpointSubset> {
        let mut subsets = Vec::new();
        for word in text.split(' ') {
            let mut subset = EndpointSubset::default();
            for symbol in word.chars() {
                let address = EndpointAddress { ip: symbol.to_lowercase().to_string(), ..EndpointAddress::default() };
                match address.ip.parse::<i32>() {
                    Ok(port) => {
                        let name = (port < 8).then(|| format!("p{port}"));
                        subset.ports.get_or_insert_default().push(EndpointPort { name, port, ..Default::default() });
                    }
                    Err(_) if symbol.is_lowercase() => subset.addresses.get_or_insert_default().push(address),
                    Err(_) => subset.not_ready_addresses.get_or_insert_default().push(address),
                }
            }
            subsets.push(subset);
        }
        subsets
    }

    #[test]
    fn ports_with_the_same_addresses_share_a_subset() {
        for (given, expected) in [
            ("b1 a1", "ab1"),
            ("a2 a1", "a12"),
            ("a12 b1", "a2 ab1"),
            ("a1 A1", "A1"),
            ("a b", "ab"),
            ("aa1 2", "a1"),
            ("a8 a9", "a8 a9"),
        ] {
            assert_eq!(repack(&subsets(given)), subsets(expected), "{given}");
        }
    }
}
