//! The difference between two versions of an EndpointSlice, which nodes get in place of the slice (ADR 0131).
//!
//! Applied to the version that it names, a difference gives exactly the next one, in the same order and without `managedFields`.
//! Only a change of endpoints and annotations has a difference; after any other, the slice is sent whole.

use std::collections::HashMap;

use k8s_openapi::api::{
    core::v1::ObjectReference,
    discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

/// The request header with which a watch accepts differences. An API server that does not know it sends whole objects.
pub const HEADER: &str = "x-xebec-differences";
/// The value of [`HEADER`] for this format.
pub const NAME: &str = "endpoints.v1";
/// The type of a watch event whose object is a [`Difference`].
pub const EVENT_TYPE: &str = "DIFFERENCE";

/// One update of a slice.
#[derive(Debug, Serialize, Deserialize)]
pub struct Difference {
    /// The slice's namespace and name, and its new resourceVersion, generation and annotations.
    pub metadata: ObjectMeta,
    /// The resourceVersion to which it applies.
    base: String,
    endpoints: Vec<Run>,
}

/// The next endpoints of the new version.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Run {
    /// Those of the old version from the first index up to the second.
    Keep(usize, usize),
    Add(Box<Endpoint>),
    AddReady(Box<ReadyPod>),
}

/// The usual endpoint in under half of its bytes: the address, name, UID, node and zone of a ready pod in the slice's namespace.
#[derive(Debug, Serialize, Deserialize)]
struct ReadyPod(String, String, String, String, Option<String>);

impl ReadyPod {
    /// `None` unless it says all that the endpoint does.
    fn of(endpoint: &Endpoint, slice: &ObjectMeta) -> Option<Self> {
        let Endpoint { mut addresses, target_ref, node_name, zone, .. } = endpoint.clone();
        let target = target_ref?;
        let pod = Self(addresses.pop()?, target.name?, target.uid?, node_name?, zone);
        (pod.endpoint(slice) == *endpoint).then_some(pod)
    }

    fn endpoint(&self, slice: &ObjectMeta) -> Endpoint {
        let Self(address, name, uid, node, zone) = self;
        Endpoint {
            addresses: vec![address.clone()],
            conditions: Some(EndpointConditions { ready: Some(true), serving: Some(true), terminating: Some(false) }),
            node_name: Some(node.clone()),
            target_ref: Some(ObjectReference {
                kind: Some("Pod".to_owned()),
                namespace: slice.namespace.clone(),
                name: Some(name.clone()),
                uid: Some(uid.clone()),
                ..ObjectReference::default()
            }),
            zone: zone.clone(),
            ..Endpoint::default()
        }
    }
}

impl Difference {
    /// `None` if something has changed that a difference cannot express.
    pub fn between(old: &EndpointSlice, mut new: EndpointSlice) -> Option<Self> {
        let by_address: HashMap<_, _> =
            old.endpoints.iter().enumerate().map(|(index, endpoint)| (&endpoint.addresses, index)).collect();

        let mut endpoints = Vec::new();
        for endpoint in &new.endpoints {
            let kept = by_address.get(&endpoint.addresses).copied().filter(|index| old.endpoints[*index] == *endpoint);
            match (kept, endpoints.last_mut()) {
                (Some(index), Some(Run::Keep(_, end))) if *end == index => *end += 1,
                (Some(index), _) => endpoints.push(Run::Keep(index, index + 1)),
                (None, _) => endpoints.push(match ReadyPod::of(endpoint, &old.metadata) {
                    Some(pod) => Run::AddReady(Box::new(pod)),
                    None => Run::Add(Box::new(endpoint.clone())),
                }),
            }
        }

        let metadata = ObjectMeta {
            namespace: new.metadata.namespace.clone(),
            name: new.metadata.name.clone(),
            resource_version: new.metadata.resource_version.clone(),
            generation: new.metadata.generation,
            annotations: new.metadata.annotations.clone(),
            ..ObjectMeta::default()
        };
        let difference = Self { metadata, base: old.metadata.resource_version.clone()?, endpoints };

        new.metadata.managed_fields = None;
        (difference.apply(old)? == new).then_some(difference)
    }

    /// The next version; `None` if `old` is not the version that this difference was made from.
    pub fn apply(&self, old: &EndpointSlice) -> Option<EndpointSlice> {
        if old.metadata.resource_version.as_ref() != Some(&self.base) {
            return None;
        }

        let mut endpoints = Vec::new();
        for run in &self.endpoints {
            match run {
                Run::Keep(start, end) => endpoints.extend_from_slice(old.endpoints.get(*start..*end)?),
                Run::Add(endpoint) => endpoints.push(Endpoint::clone(endpoint)),
                Run::AddReady(pod) => endpoints.push(pod.endpoint(&old.metadata)),
            }
        }

        let metadata = ObjectMeta {
            resource_version: self.metadata.resource_version.clone(),
            generation: self.metadata.generation,
            annotations: self.metadata.annotations.clone(),
            managed_fields: None,
            ..old.metadata.clone()
        };
        Some(EndpointSlice { metadata, endpoints, address_type: old.address_type.clone(), ports: old.ports.clone() })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// A slice whose endpoints have these last bytes of their address, and this readiness.
    fn slice(version: u32, endpoints: impl IntoIterator<Item = (u8, bool)>) -> EndpointSlice {
        let endpoint = |(host, ready)| json!({"addresses": [format!("10.0.0.{host}")], "conditions": {"ready": ready}});
        let endpoints: Vec<_> = endpoints.into_iter().map(endpoint).collect();
        let metadata = json!({"name": "s", "resourceVersion": version.to_string(), "generation": version});
        serde_json::from_value(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints})).unwrap()
    }

    #[test]
    fn one_changed_endpoint_is_sent_alone() {
        let old = slice(1, (0..100).map(|host| (host, true)));
        let new = slice(2, (0..100).map(|host| (host, host != 40)));

        let changed = json!({"addresses": ["10.0.0.40"], "conditions": {"ready": false}});
        assert_eq!(
            json!(Difference::between(&old, new).unwrap()),
            json!({"metadata": {"name": "s", "resourceVersion": "2", "generation": 2}, "base": "1",
                "endpoints": [{"keep": [0, 40]}, {"add": changed}, {"keep": [41, 100]}]})
        );
    }

    #[test]
    fn a_ready_pod_is_sent_in_short_unless_its_endpoint_says_more() {
        let sent = |endpoint: &serde_json::Value| {
            let mut new = slice(2, []);
            new.endpoints.push(serde_json::from_value(endpoint.clone()).unwrap());

            let sent = json!(Difference::between(&slice(1, []), new.clone()));
            assert_eq!(Difference::deserialize(&sent).unwrap().apply(&slice(1, [])), Some(new));
            sent["endpoints"][0].clone()
        };

        let mut endpoint = json!({"addresses": ["10.0.0.1"], "nodeName": "n", "zone": "z",
            "conditions": {"ready": true, "serving": true, "terminating": false},
            "targetRef": {"kind": "Pod", "name": "p", "uid": "u"}});
        assert_eq!(sent(&endpoint), json!({"addReady": ["10.0.0.1", "p", "u", "n", "z"]}));

        endpoint["hostname"] = json!("web-0");
        assert_eq!(sent(&endpoint), json!({"add": endpoint}));
    }

    #[test]
    fn other_changes_have_no_difference() {
        let changes: [fn(&mut EndpointSlice); 3] = [
            |slice| slice.ports = Some(Vec::new()),
            |slice| slice.metadata.labels = Some([("a".into(), "b".into())].into()),
            |slice| slice.metadata.uid = Some("other".into()),
        ];
        for change in changes {
            let mut new = slice(2, []);
            change(&mut new);
            assert!(Difference::between(&slice(1, []), new).is_none());
        }
    }

    #[test]
    fn a_difference_applies_to_no_other_version() {
        let difference = Difference::between(&slice(1, [(1, true)]), slice(2, [(1, true)])).unwrap();

        assert_eq!(difference.apply(&slice(0, [(1, true)])), None);
        assert_eq!(difference.apply(&slice(1, [])), None);
    }

    proptest! {
        #[test]
        fn any_change_of_endpoints_has_a_difference(
            old in prop::collection::vec((0..6_u8, any::<bool>()), 0..8),
            new in prop::collection::vec((0..6_u8, any::<bool>()), 0..8),
        ) {
            let old = slice(1, old);
            let new = slice(2, new);

            let sent = json!(Difference::between(&old, new.clone()));
            let received: Difference = serde_json::from_value(sent).unwrap();
            prop_assert_eq!(received.apply(&old), Some(new));
        }
    }
}
