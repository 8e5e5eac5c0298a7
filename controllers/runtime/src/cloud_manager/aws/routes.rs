//! Routes to pods in the VPC's route tables.

use serde::Deserialize;
use xebec_controllers_core::cloud_manager::route::{Route, Tables};

use super::{
    Aws,
    query::{List, Parameters, parameters},
};
use crate::cloud_manager::{
    error::{ProviderError, Result},
    provider::Routes,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RouteTable {
    route_table_id: String,
    route_set: List<VpcRoute>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VpcRoute {
    #[serde(alias = "destinationIpv6CidrBlock")]
    destination_cidr_block: String,
    instance_id: String,
    state: String,
}

fn identify(route: &Route) -> Parameters {
    let destination =
        if route.destination.addr().is_ipv4() { "DestinationCidrBlock" } else { "DestinationIpv6CidrBlock" };
    parameters!["RouteTableId" => route.table, destination => route.destination]
}

#[async_trait::async_trait]
impl Routes for Aws {
    async fn tables(&self) -> Result<Tables> {
        let request =
            parameters!["Filter.1.Name" => "tag-key", "Filter.1.Value.1" => self.cluster_tag, "MaxResults" => 100];

        let mut tables = Tables::default();
        for table in self.ec2.list::<RouteTable>("DescribeRouteTables", request, "routeTableSet").await? {
            let to_instances = table
                .route_set
                .item
                .into_iter()
                .filter(|route| !route.instance_id.is_empty() || route.state == "blackhole");
            tables.routes.extend(to_instances.filter_map(|route| {
                let destination = route.destination_cidr_block.parse().ok()?;
                Some(Route { table: table.route_table_id.clone(), destination, instance: route.instance_id })
            }));
            tables.ids.push(table.route_table_id);
        }

        if tables.ids.is_empty() {
            let message = format!("no route table has the tag {}", self.cluster_tag);
            return Err(ProviderError::Configuration(message));
        }
        Ok(tables)
    }

    async fn create(&self, route: &Route) -> Result<()> {
        // Otherwise the VPC drops packets with pods' addresses.
        let forward = parameters!["InstanceId" => route.instance, "SourceDestCheck.Value" => false];
        self.ec2.call("ModifyInstanceAttribute", forward).await?;
        self.ec2
            .call("CreateRoute", [identify(route), parameters!["InstanceId" => route.instance]].concat())
            .await
            .map(drop)
    }

    async fn delete(&self, route: &Route) -> Result<()> {
        self.ec2.call("DeleteRoute", identify(route)).await.map(drop)
    }
}
