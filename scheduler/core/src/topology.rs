//! Node labels as integers, so that spreading and affinity compare no strings for each node.

use std::sync::Arc;

use imbl::OrdMap;

use crate::selector::Labels;

/// A label key. The default stands for every key that no node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopologyKey(u64);

/// A label key with one of its values, such as one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Domain(u64);

/// The domains of one node, ordered by key.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeDomains(Arc<[(TopologyKey, Domain)]>);

impl NodeDomains {
    pub(crate) fn get(&self, key: TopologyKey) -> Option<Domain> {
        let position = self.0.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        Some(self.0[position].1)
    }

    pub(crate) fn has_all(&self, keys: &[TopologyKey]) -> bool {
        keys.iter().all(|key| self.get(*key).is_some())
    }
}

/// By label value, the domain and its number of nodes.
type Domains = OrdMap<Arc<str>, (Domain, u32)>;

/// The labels of all nodes. A key or a domain keeps its ID for as long as a node has it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topology {
    keys: OrdMap<Arc<str>, (TopologyKey, Domains)>,
    last_id: u64,
}

impl Topology {
    pub(crate) fn key(&self, name: &str) -> TopologyKey {
        self.keys.get(name).map(|(key, _)| *key).unwrap_or_default()
    }

    pub(crate) fn domain_count(&self, name: &str) -> usize {
        self.keys.get(name).map_or(0, |(_, domains)| domains.len())
    }

    pub(crate) fn add_node(&mut self, labels: &Labels) -> NodeDomains {
        let mut of_node = Vec::with_capacity(labels.len());
        for (name, value) in labels {
            self.last_id += 1;
            let id = self.last_id;

            let (key, domains) = self.keys.entry(name.as_str().into()).or_insert((TopologyKey(id), Domains::new()));
            let (domain, nodes) = domains.entry(value.as_str().into()).or_insert((Domain(id), 0));
            *nodes += 1;
            of_node.push((*key, *domain));
        }

        of_node.sort_unstable();
        NodeDomains(of_node.into())
    }

    /// Reverts [`Self::add_node`] with the same labels.
    pub(crate) fn remove_node(&mut self, labels: &Labels) {
        for (name, value) in labels {
            let (_, domains) = &mut self.keys[name.as_str()];
            let (_, nodes) = &mut domains[value.as_str()];
            *nodes -= 1;

            if *nodes == 0 {
                domains.remove(value.as_str());
            }
            if domains.is_empty() {
                self.keys.remove(name.as_str());
            }
        }
    }
}
