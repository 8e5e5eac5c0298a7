//! A network load balancer for a Service: for each port a listener, and a target group of the nodes' node port.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Node, Service};
use serde::Deserialize;
use xebec_controllers_core::meta;

use super::{
    Aws,
    instances::{Ec2Instance, instance_id},
    query::{List, Parameters, parameters},
    subnets,
};
use crate::cloud_manager::error::{ProviderError, Result};

const ANNOTATIONS: &str = "service.beta.kubernetes.io/aws-load-balancer-";
/// The service proxy's `/healthz`.
const PROXY_HEALTH_PORT: i32 = 10256;
/// A name has at most 32 characters; a target group's also holds a protocol and two ports.
const NAME_LENGTH: usize = 32;
const GROUP_PREFIX_LENGTH: usize = 19;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Balancer {
    load_balancer_arn: String,
    #[serde(rename = "DNSName")]
    dns_name: String,
    scheme: String,
    vpc_id: String,
    availability_zones: List<Zone>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Zone {
    zone_name: String,
    subnet_id: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Group {
    target_group_arn: String,
    target_group_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Listener {
    listener_arn: String,
    port: i32,
    protocol: String,
    default_actions: List<Group>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TargetHealth {
    target: Target,
    target_health: Health,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Health {
    state: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Target {
    id: String,
}

/// What a Service asks for.
#[derive(Debug)]
pub(super) struct Wanted {
    scheme: &'static str,
    subnets: Option<BTreeSet<String>>,
    /// The protocol and the node port, by port.
    ports: BTreeMap<i32, (String, i32)>,
    health_port: i32,
}

impl Wanted {
    pub(super) fn of(service: &Service) -> Result<Self> {
        let spec = service.spec.clone().unwrap_or_default();
        let health_port = spec.health_check_node_port.unwrap_or(PROXY_HEALTH_PORT);
        let mut wanted = Self { scheme: "internet-facing", subnets: None, ports: BTreeMap::new(), health_port };

        for (key, value) in service.metadata.annotations.iter().flatten() {
            match (key.strip_prefix(ANNOTATIONS), value.as_str()) {
                (Some("internal"), "true") | (Some("scheme"), "internal") => wanted.scheme = "internal",
                (Some("subnets"), _) => {
                    wanted.subnets = Some(value.split(',').map(|id| id.trim().to_owned()).collect())
                }
                (Some("type"), "nlb") | (Some("internal"), "false") | (Some("scheme"), "internet-facing") => {}
                (None, _) if key != "service.beta.kubernetes.io/load-balancer-source-ranges" => {}
                _ => {
                    let message = format!("the annotation {key}: {value:?} is not supported");
                    return Err(ProviderError::Configuration(message));
                }
            }
        }

        for (field, is_set) in [
            ("loadBalancerIP", spec.load_balancer_ip.is_some_and(|ip| !ip.is_empty())),
            ("loadBalancerSourceRanges", spec.load_balancer_source_ranges.is_some_and(|ranges| !ranges.is_empty())),
            (
                "ipFamilies: IPv6",
                spec.ip_families.is_some_and(|families| families.first().is_some_and(|first| first == "IPv6")),
            ),
        ] {
            if is_set {
                return Err(ProviderError::Configuration(format!("spec.{field} is not supported on AWS")));
            }
        }

        for port in spec.ports.into_iter().flatten() {
            let number = port.port;
            let protocol = port.protocol.unwrap_or_else(|| "TCP".into());
            let Some(node_port) = port.node_port else {
                return Err(ProviderError::Configuration(format!("port {number} has no node port")));
            };
            if protocol == "SCTP" {
                let message = format!("port {number}: network load balancers have no SCTP");
                return Err(ProviderError::Configuration(message));
            }

            let protocol = match wanted.ports.get(&number) {
                Some((_, other)) if *other != node_port => {
                    let message = format!("TCP and UDP on port {number} must have the same node port");
                    return Err(ProviderError::Configuration(message));
                }
                Some(_) => "TCP_UDP".to_owned(),
                None => protocol,
            };
            wanted.ports.insert(number, (protocol, node_port));
        }

        Ok(wanted)
    }
}

/// Upstream's name: `a` and the Service's UID.
fn name(service: &Service, length: usize) -> String {
    std::iter::once('a').chain(meta::uid(service).chars().filter(|letter| *letter != '-')).take(length).collect()
}

fn members<'a>(list: &str, field: &str, values: impl IntoIterator<Item = &'a String>) -> Parameters {
    (1..).zip(values).map(|(n, value)| (format!("{list}.member.{n}{field}"), value.clone())).collect()
}

impl Aws {
    /// Returns the load balancer's DNS name.
    pub(super) async fn ensure_balancer(&self, service: &Service, nodes: &[Arc<Node>]) -> Result<String> {
        let wanted = Wanted::of(service)?;
        let mut instances = self
            .instances("instance-id", &nodes.iter().filter_map(|node| instance_id(node)).collect::<Vec<_>>())
            .await?;
        // Others cannot be registered.
        instances.retain(Ec2Instance::is_running);

        let balancer = self.ensure_subnets(service, &wanted, &instances).await?;
        let arn = &balancer.load_balancer_arn;
        let mut listeners: Vec<Listener> =
            self.elb.list("DescribeListeners", parameters!["LoadBalancerArn" => arn], "Listeners").await?;
        let mut groups = self.groups(service).await?;
        let targets = instances.into_iter().map(|instance| instance.instance_id).collect();

        for (port, (protocol, node_port)) in &wanted.ports {
            // The name holds all that cannot be changed, so that a change replaces the group.
            let code = if protocol == "TCP_UDP" { "B" } else { &protocol[..1] };
            let group_name = format!("{}-{code}{node_port}-{}", name(service, GROUP_PREFIX_LENGTH), wanted.health_port);
            let existing = groups.extract_if(.., |group| group.target_group_name == group_name).next();
            let group = match existing {
                Some(group) => group,
                None => {
                    let request = parameters![
                        "Name" => group_name, "Protocol" => protocol, "Port" => node_port, "VpcId" => balancer.vpc_id, "TargetType" => "instance",
                        "HealthCheckProtocol" => "HTTP", "HealthCheckPort" => wanted.health_port, "HealthCheckPath" => "/healthz",
                    ];
                    self.create("CreateTargetGroup", service, request, "TargetGroups").await?
                }
            };
            self.set_targets(&group.target_group_arn, &targets).await?;

            let forward = parameters![
                "Port" => port, "Protocol" => protocol,
                "DefaultActions.member.1.Type" => "forward", "DefaultActions.member.1.TargetGroupArn" => group.target_group_arn,
            ];
            let is_current = |old: &Listener| {
                old.protocol == *protocol
                    && old.default_actions.item.iter().any(|to| to.target_group_arn == group.target_group_arn)
            };
            let old = listeners.extract_if(.., |listener| listener.port == *port).next();
            let (action, target) = match old {
                Some(old) if is_current(&old) => continue,
                Some(old) => ("ModifyListener", parameters!["ListenerArn" => old.listener_arn]),
                None => ("CreateListener", parameters!["LoadBalancerArn" => arn]),
            };
            self.elb.call(action, [target, forward].concat()).await?;
        }

        // The listeners and groups that are left belong to ports that the Service no longer has.
        for listener in listeners {
            self.elb.call("DeleteListener", parameters!["ListenerArn" => listener.listener_arn]).await?;
        }
        self.delete_groups(groups).await?;

        Ok(balancer.dns_name)
    }

    /// Creates the load balancer, or adds the zones that have got nodes since.
    async fn ensure_subnets(&self, service: &Service, wanted: &Wanted, instances: &[Ec2Instance]) -> Result<Balancer> {
        let existing = self.find_balancer(service).await?;
        let zones = existing.iter().flat_map(|balancer| &balancer.availability_zones.item);
        let have: BTreeSet<_> = zones.clone().map(|zone| zone.subnet_id.clone()).collect();

        let subnets = match &wanted.subnets {
            Some(named) => named.clone(),
            None => {
                let is_internal = wanted.scheme == "internal";
                let mut by_zone =
                    if is_internal { subnets::of_instances(instances) } else { self.public_subnets(instances).await? };
                // A zone keeps the subnet that it has.
                by_zone.extend(zones.map(|zone| (zone.zone_name.clone(), zone.subnet_id.clone())));
                by_zone.into_values().collect()
            }
        };
        if subnets.is_empty() && instances.is_empty() {
            let message = "no node is running, so the load balancer has no subnet".to_owned();
            return Err(ProviderError::Configuration(message));
        }
        if subnets.is_empty() {
            let message = format!("the nodes' zones have no public subnet; add one, or set {ANNOTATIONS}internal");
            return Err(ProviderError::Configuration(message));
        }

        let request = members("Subnets", "", &subnets);
        let Some(balancer) = existing else {
            let settings =
                parameters!["Name" => name(service, NAME_LENGTH), "Type" => "network", "Scheme" => wanted.scheme];
            return self.create("CreateLoadBalancer", service, [settings, request].concat(), "LoadBalancers").await;
        };
        if balancer.scheme != wanted.scheme {
            let message =
                format!("the load balancer is {}, which cannot change; create the Service again", balancer.scheme);
            return Err(ProviderError::Configuration(message));
        }
        if subnets != have {
            self.elb
                .call("SetSubnets", [parameters!["LoadBalancerArn" => balancer.load_balancer_arn], request].concat())
                .await?;
        }
        Ok(balancer)
    }

    /// AWS treats a repeated creation with the same settings as a success, so a retry makes no second resource.
    async fn create<T: serde::de::DeserializeOwned>(
        &self,
        action: &str,
        service: &Service,
        request: Parameters,
        list: &str,
    ) -> Result<T> {
        let tags = parameters![
            "Tags.member.1.Key" => self.cluster_tag, "Tags.member.1.Value" => "owned",
            "Tags.member.2.Key" => "kubernetes.io/service-name", "Tags.member.2.Value" => format!("{}/{}", meta::namespace(service), meta::name(service)),
        ];
        self.elb
            .list(action, [request, tags].concat(), list)
            .await?
            .pop()
            .ok_or_else(|| ProviderError::request(action, "the response is empty"))
    }

    pub(super) async fn set_targets(&self, group: &str, wanted: &BTreeSet<String>) -> Result<()> {
        let request = parameters!["TargetGroupArn" => group];
        let listed: Vec<TargetHealth> =
            self.elb.list("DescribeTargetHealth", request.clone(), "TargetHealthDescriptions").await?;

        // A deregistered target stays listed for minutes.
        let registered = listed.into_iter().filter(|listed| listed.target_health.state != "draining");
        let have: BTreeSet<_> = registered.map(|health| health.target.id).collect();
        for (action, ids) in [("RegisterTargets", wanted - &have), ("DeregisterTargets", &have - wanted)] {
            if !ids.is_empty() {
                self.elb.call(action, [request.clone(), members("Targets", ".Id", &ids)].concat()).await?;
            }
        }
        Ok(())
    }

    async fn find_balancer(&self, service: &Service) -> Result<Option<Balancer>> {
        match self
            .elb
            .list("DescribeLoadBalancers", parameters!["Names.member.1" => name(service, NAME_LENGTH)], "LoadBalancers")
            .await
        {
            Err(ProviderError::Rejected { code, .. }) if code == "LoadBalancerNotFound" => Ok(None),
            found => Ok(found?.pop()),
        }
    }

    /// By name, since a group is attached to no load balancer until it has a listener.
    async fn groups(&self, service: &Service) -> Result<Vec<Group>> {
        let mut groups: Vec<Group> =
            self.elb.list("DescribeTargetGroups", parameters!["PageSize" => 400], "TargetGroups").await?;
        let prefix = name(service, GROUP_PREFIX_LENGTH) + "-";
        groups.retain(|group| group.target_group_name.starts_with(&prefix));
        Ok(groups)
    }

    async fn delete_groups(&self, groups: Vec<Group>) -> Result<()> {
        for group in groups {
            self.elb.call("DeleteTargetGroup", parameters!["TargetGroupArn" => group.target_group_arn]).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_balancer(&self, service: &Service) -> Result<()> {
        if let Some(balancer) = self.find_balancer(service).await? {
            self.elb.call("DeleteLoadBalancer", parameters!["LoadBalancerArn" => balancer.load_balancer_arn]).await?;
        }
        self.delete_groups(self.groups(service).await?).await
    }
}
