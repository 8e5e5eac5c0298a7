//! EC2 instances.

use k8s_openapi::api::core::v1::{Node, NodeAddress};
use serde::Deserialize;
use xebec_controllers_core::{
    cloud_manager::node::{self, Instance},
    meta,
};

use super::{
    Aws,
    query::{List, parameters},
};
use crate::cloud_manager::error::{ProviderError, Result};

/// EC2's limit for the values of one filter.
const FILTER_VALUES_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Reservation {
    instances_set: List<Ec2Instance>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Ec2Instance {
    pub(super) instance_id: String,
    instance_state: State,
    instance_type: String,
    pub(super) placement: Placement,
    pub(super) subnet_id: String,
    pub(super) vpc_id: String,
    tag_set: List<Tag>,
    private_ip_address: String,
    ipv6_address: String,
    ip_address: String,
    private_dns_name: String,
    dns_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct State {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Placement {
    pub(super) availability_zone: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Tag {
    pub(super) key: String,
}

impl Ec2Instance {
    pub(super) fn is_running(&self) -> bool {
        self.instance_state.name == "running"
    }

    pub(super) fn describe(self, region: &str) -> Instance {
        let is_stopped = !self.is_running() && self.instance_state.name != "pending";
        let addresses = [
            ("InternalIP", self.private_ip_address),
            ("InternalIP", self.ipv6_address),
            ("ExternalIP", self.ip_address),
            ("InternalDNS", self.private_dns_name),
            ("ExternalDNS", self.dns_name),
        ];
        let addresses = addresses.into_iter().filter(|(_, address)| !address.is_empty());

        let zone = self.placement.availability_zone;
        Instance {
            provider_id: format!("aws:///{zone}/{}", self.instance_id),
            addresses: addresses.map(|(kind, address)| NodeAddress { type_: kind.into(), address }).collect(),
            labels: [
                ("topology.kubernetes.io/zone", zone),
                ("topology.kubernetes.io/region", region.to_owned()),
                ("node.kubernetes.io/instance-type", self.instance_type),
            ]
            .into(),
            is_stopped,
        }
    }
}

/// The instance ID in the node's provider ID.
pub(super) fn instance_id(node: &Node) -> Option<&str> {
    node::provider_id(node).rsplit('/').next().filter(|id| !id.is_empty())
}

impl Aws {
    /// The instances that are not terminated. By a filter, since one unknown `InstanceId` fails a whole request.
    pub(super) async fn instances(&self, filter: &str, values: &[&str]) -> Result<Vec<Ec2Instance>> {
        let mut instances = Vec::new();
        for chunk in values.chunks(FILTER_VALUES_MAX) {
            let mut request = parameters!["Filter.1.Name" => filter, "MaxResults" => 1000];
            request.extend((1..).zip(chunk).map(|(n, value)| (format!("Filter.1.Value.{n}"), (*value).to_owned())));
            let reservations = self.ec2.list::<Reservation>("DescribeInstances", request, "reservationSet").await?;
            instances.extend(reservations.into_iter().flat_map(|reservation| reservation.instances_set.item));
        }
        instances.retain(|instance| instance.instance_state.name != "terminated");
        Ok(instances)
    }

    /// By its provider ID; for a new node by its IP address, or else its name.
    pub(super) async fn find_instance(&self, node: &Node) -> Result<Option<Ec2Instance>> {
        let ip = node::provided_ips(node).into_iter().find(std::net::IpAddr::is_ipv4).map(|ip| ip.to_string());
        let (filter, value) = match (instance_id(node), &ip) {
            (Some(id), _) => {
                // In another region the instance would seem gone, and its node would be deleted.
                let zone = node::provider_id(node).rsplit('/').nth(1).unwrap_or_default();
                if !zone.is_empty() && !zone.starts_with(&self.ec2.region) {
                    let message = format!("zone {zone} is not in region {}", self.ec2.region);
                    return Err(ProviderError::Configuration(message));
                }
                ("instance-id", id)
            }
            (None, Some(ip)) => ("private-ip-address", ip.as_str()),
            (None, None) => ("private-dns-name", meta::name(node)),
        };
        let mut found = self.instances(filter, &[value]).await?;

        // Private addresses and names are unique only within a VPC.
        let count = found.len();
        if count > 1 {
            found.retain(|instance| instance.tag_set.item.iter().any(|tag| tag.key == self.cluster_tag));
            if found.len() != 1 {
                let message = format!(
                    "{count} instances have the {filter} {value}; tag the node's with {}, or give it --provider-id",
                    self.cluster_tag
                );
                return Err(ProviderError::Configuration(message));
            }
        }
        Ok(found.pop())
    }
}
