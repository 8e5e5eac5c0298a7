//! Deployments with their Services, ConfigMaps and Secrets. Admission gives every pod a token and the CA's ConfigMap.

use anyhow::Result;
use clap::{Args, value_parser};
use serde_json::json;

use super::cluster::Cluster;
use crate::{
    load::{Length, drive},
    objects::{deployment, named, small_template},
};

/// Replicas of each Deployment.
pub const REPLICAS: usize = 30;
const DEPLOYMENTS_PER_NAMESPACE: usize = 100;
const CLIENTS: usize = 8;

#[derive(Args, Clone, Copy)]
pub struct Workload {
    /// Pods for each node, in Deployments of 30
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u8).range(1..=60))]
    pods_per_node: u8,
    /// Percentage of the Deployments that have a Service
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u8).range(0..=100))]
    service_percent: u8,
    /// Percentage of the Deployments that mount a ConfigMap and a Secret of their own
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u8).range(0..=100))]
    config_percent: u8,
}

impl Workload {
    /// The Deployments of a cluster of this size.
    pub fn deployments(self, nodes: usize) -> usize {
        (nodes * usize::from(self.pods_per_node)).div_ceil(REPLICAS)
    }

    /// Creates `count` Deployments at once, in new namespaces with this prefix, and waits until all pods are ready.
    pub async fn deploy(self, cluster: &Cluster, prefix: &str, count: usize, replicas: usize) -> Result<()> {
        let namespace = |number: usize| format!("{prefix}-{}", number / DEPLOYMENTS_PER_NAMESPACE);
        for number in (0..count).step_by(DEPLOYMENTS_PER_NAMESPACE) {
            let body = named("v1", "Namespace", &namespace(number)).to_string();
            cluster.api.create_with_retries("/api/v1/namespaces", body).await?;
        }

        let create = async |_: usize, number: usize| {
            for (path, body) in self.objects(&namespace(number), number, replicas) {
                cluster.api.create_with_retries(&path, body).await?;
            }
            anyhow::Ok(())
        };
        drive(CLIENTS, Length::Requests(count), create).await?;

        cluster.expect_more_pods(count * replicas);
        cluster.until_pods_are_ready().await
    }

    /// How many of `count` Deployments have a Service.
    pub fn services(self, count: usize) -> usize {
        (0..count).filter(|number| is_among(*number, self.service_percent)).count()
    }

    /// The paths and bodies that create one Deployment and what it uses.
    fn objects(self, namespace: &str, number: usize, replicas: usize) -> Vec<(String, String)> {
        let name = format!("d{number}");
        let path = |resource: &str| format!("/api/v1/namespaces/{namespace}/{resource}");
        let mut template = small_template(&name);
        let mut objects = Vec::new();

        if is_among(number, self.service_percent) {
            let mut service = named("v1", "Service", &name);
            service["spec"] = json!({"selector": {"group": name}, "ports": [{"port": 80}]});
            objects.push((path("services"), service.to_string()));
        }

        if is_among(number, self.config_percent) {
            let mut config_map = named("v1", "ConfigMap", &name);
            config_map["data"] = json!({"settings.toml": "threads = 4"});
            objects.push((path("configmaps"), config_map.to_string()));

            let mut secret = named("v1", "Secret", &name);
            secret["stringData"] = json!({"password": "example"});
            objects.push((path("secrets"), secret.to_string()));

            template["spec"]["volumes"] = json!([
                {"name": "settings", "configMap": {"name": name}},
                {"name": "secret", "secret": {"secretName": name}},
            ]);
            template["spec"]["containers"][0]["volumeMounts"] =
                json!([{"name": "settings", "mountPath": "/settings"}, {"name": "secret", "mountPath": "/secret"}]);
        }

        objects.push((
            format!("/apis/apps/v1/namespaces/{namespace}/deployments"),
            deployment(&name, replicas, &template),
        ));
        objects
    }
}

/// Selects a percentage of the numbers, evenly spaced.
fn is_among(number: usize, percent: u8) -> bool {
    let percent = usize::from(percent);
    number * percent % 100 < percent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_holds_for_few_deployments_too() {
        for (percent, expected) in [(0, 0), (10, 2), (35, 7), (100, 20)] {
            assert_eq!((0..20).filter(|number| is_among(*number, percent)).count(), expected);
        }
    }
}
