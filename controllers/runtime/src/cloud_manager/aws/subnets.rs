//! The subnets of an internet-facing load balancer. AWS accepts private ones, but no client could reach it there.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{
    Aws,
    instances::{Ec2Instance, Tag},
    query::{List, parameters},
};
use crate::cloud_manager::error::{ProviderError, Result};

/// Marks a subnet that is meant for internet-facing load balancers.
const ROLE_TAG: &str = "kubernetes.io/role/elb";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Subnet {
    subnet_id: String,
    availability_zone: String,
    tag_set: List<Tag>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RouteTable {
    association_set: List<Association>,
    route_set: List<Route>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Association {
    subnet_id: String,
    main: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Route {
    gateway_id: String,
}

/// Whether the subnet's route table, or else the VPC's main one, leads to an internet gateway.
fn is_public(subnet: &Subnet, tables: &[RouteTable]) -> bool {
    let own =
        tables.iter().find(|table| table.association_set.item.iter().any(|with| with.subnet_id == subnet.subnet_id));
    let main = tables.iter().find(|table| table.association_set.item.iter().any(|with| with.main));
    own.or(main).is_some_and(|table| table.route_set.item.iter().any(|route| route.gateway_id.starts_with("igw-")))
}

/// One of the instances' subnets for each zone.
pub(super) fn of_instances(instances: &[Ec2Instance]) -> BTreeMap<String, String> {
    instances
        .iter()
        .map(|instance| (instance.placement.availability_zone.clone(), instance.subnet_id.clone()))
        .collect()
}

impl Aws {
    /// A public subnet for each of the instances' zones that has one.
    pub(super) async fn public_subnets(&self, instances: &[Ec2Instance]) -> Result<BTreeMap<String, String>> {
        match self.find_public_subnets(instances).await {
            // The role that was documented for release 0.2 may read neither subnets nor route tables.
            Err(ProviderError::Rejected { action, code, .. }) if code == "UnauthorizedOperation" => {
                tracing::warn!(error = %action, "failed to find public subnets; using the nodes' subnets");
                Ok(of_instances(instances))
            }
            found => found,
        }
    }

    async fn find_public_subnets(&self, instances: &[Ec2Instance]) -> Result<BTreeMap<String, String>> {
        let Some(first) = instances.first() else { return Ok(BTreeMap::new()) };
        let in_vpc = parameters!["Filter.1.Name" => "vpc-id", "Filter.1.Value.1" => first.vpc_id, "MaxResults" => 100];
        let mut subnets: Vec<Subnet> = self.ec2.list("DescribeSubnets", in_vpc.clone(), "subnetSet").await?;
        let tables: Vec<RouteTable> = self.ec2.list("DescribeRouteTables", in_vpc, "routeTableSet").await?;

        let own = of_instances(instances);
        subnets.retain(|subnet| own.contains_key(&subnet.availability_zone) && is_public(subnet, &tables));

        // The last of a zone wins.
        subnets.sort_by_cached_key(|subnet| {
            let has_tag = |key: &str| subnet.tag_set.item.iter().any(|tag| tag.key == key);
            let has_nodes = own[&subnet.availability_zone] == subnet.subnet_id;
            (has_tag(ROLE_TAG), has_tag(&self.cluster_tag), has_nodes, subnet.subnet_id.clone())
        });
        Ok(subnets.into_iter().map(|subnet| (subnet.availability_zone, subnet.subnet_id)).collect())
    }
}
