//! The configuration file, `config.yaml` (`docs/configuration.md`).

use std::{
    net::{IpAddr, Ipv4Addr},
    num::NonZeroUsize,
    path::PathBuf,
};

use anyhow::{Context as _, Result, ensure};
use ipnet::IpNet;
use jiff::{SignedDuration, Span, SpanRelativeTo};
use serde::{Deserialize, Deserializer, Serialize, de};
use xebec_installer_core::args;

/// The file's name in the configuration directory.
pub const FILE_NAME: &str = "config.yaml";
/// The position of the DNS Service's address in the Service range, as kubeadm has it.
const DNS_SERVICE_INDEX: usize = 10;
const BACKUP_INTERVAL_MIN: SignedDuration = SignedDuration::from_mins(1);

/// The whole file. Every key is optional.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Holds `master/` and `node/`.
    pub data_dir: PathBuf,
    /// The format of the log.
    pub log_format: LogFormat,
    /// The same on all machines.
    pub cluster: Cluster,
    /// Scheduled backups.
    pub backup: Backup,
    /// Flags of the components, each `flag=value`.
    pub args: Args,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One object a line.
    Json,
}

/// Settings that all machines share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Further DNS names and addresses of the API servers' certificates.
    #[serde(rename = "tlsSANs", deserialize_with = "lowercase")]
    pub tls_sans: Vec<String>,
    /// An address that one master at a time holds.
    #[serde(rename = "virtualIP", skip_serializing_if = "Option::is_none")]
    pub virtual_ip: Option<IpAddr>,
    /// The range of pod addresses.
    #[serde(rename = "podCIDR")]
    pub pod_cidr: IpNet,
    /// The range of ClusterIPs.
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: IpNet,
    /// The DNS domain of Services.
    pub domain: String,
    /// For dual stack: the pods' range of the other family.
    #[serde(rename = "secondaryPodCIDR", skip_serializing_if = "Option::is_none")]
    pub secondary_pod_cidr: Option<IpNet>,
    /// For dual stack: the ClusterIPs' range of the other family.
    #[serde(rename = "secondaryServiceCIDR", skip_serializing_if = "Option::is_none")]
    pub secondary_service_cidr: Option<IpNet>,
    /// Where the nodes run.
    #[serde(rename = "cloudProvider", skip_serializing_if = "Option::is_none")]
    pub cloud_provider: Option<CloudProvider>,
    /// The address pool of `metal`.
    #[serde(rename = "loadBalancerAddresses", skip_serializing_if = "Vec::is_empty")]
    pub load_balancer_addresses: Vec<String>,
}

/// Where the nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CloudProvider {
    /// Machines of one's own.
    Metal,
    /// EC2 instances.
    Aws,
    /// Wherever another cloud controller manager says.
    External,
}

/// Backups that each master takes of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Backup {
    /// Time between backups; zero turns the schedule off.
    #[serde(deserialize_with = "duration")]
    pub interval: SignedDuration,
    /// Scheduled backups that are kept.
    pub retain: NonZeroUsize,
    /// Where archives are written.
    pub directory: PathBuf,
    /// age public keys; with any, archives are encrypted.
    pub recipients: Vec<String>,
    /// A bucket that gets a copy of each archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
}

/// A bucket of S3, or of a service with its API. What is not set comes from the `AWS_*` variables, and credentials also from
/// the instance's role.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct S3 {
    /// `s3://BUCKET` or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The URL of a service other than AWS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The bucket's region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The ID of an access key.
    #[serde(rename = "accessKeyID", skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<String>,
    /// The secret of `accessKeyID`; both are set, or neither.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_access_key: Option<String>,
}

/// Without the credentials.
impl std::fmt::Debug for S3 {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("S3").field("url", &self.url).finish_non_exhaustive()
    }
}

/// The bucket and the rest of `s3://BUCKET/PATH`.
pub(crate) fn split_s3_url(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix("s3://")?;
    Some(rest.split_once('/').unwrap_or((rest, ""))).filter(|(bucket, _)| !bucket.is_empty())
}

/// Flags of each component.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Args {
    /// Of `xebec store`.
    pub store: Vec<String>,
    /// Of `xebec apiserver`.
    pub apiserver: Vec<String>,
    /// Of `xebec scheduler`.
    pub scheduler: Vec<String>,
    /// Of `xebec controllers`.
    pub controllers: Vec<String>,
    /// Of `xebec cloud-controller`.
    #[serde(rename = "cloudController", skip_serializing_if = "Vec::is_empty")]
    pub cloud_controller: Vec<String>,
    /// Of `xebec node`.
    pub node: Vec<String>,
}

impl Default for Config {
    fn default() -> Self {
        let (log_format, cluster, backup, args) = Default::default();
        Self { data_dir: "/var/lib/xebec".into(), log_format, cluster, backup, args }
    }
}

impl Default for Cluster {
    fn default() -> Self {
        let range = |second| IpNet::new_assert(Ipv4Addr::new(10, second, 0, 0).into(), 16);
        Self {
            tls_sans: Vec::new(),
            virtual_ip: None,
            pod_cidr: range(244),
            service_cidr: range(96),
            domain: "cluster.local".into(),
            secondary_pod_cidr: None,
            secondary_service_cidr: None,
            cloud_provider: None,
            load_balancer_addresses: Vec::new(),
        }
    }
}

impl Default for Backup {
    fn default() -> Self {
        const A_WEEK_OF_BACKUPS: NonZeroUsize = NonZeroUsize::new(28).expect("not zero");
        let directory = "/var/backups/xebec".into();
        Self {
            interval: SignedDuration::from_hours(6),
            retain: A_WEEK_OF_BACKUPS,
            directory,
            recipients: Vec::new(),
            s3: None,
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<()> {
        let Cluster { pod_cidr, service_cidr, tls_sans, domain, .. } = &self.cluster;
        ensure!(
            !pod_cidr.contains(&service_cidr.network()) && !service_cidr.contains(&pod_cidr.network()),
            "cluster.podCIDR {pod_cidr} and cluster.serviceCIDR {service_cidr} overlap"
        );
        self.cluster.dns_service_ip()?;

        let is_other_family = |range: IpNet| range.addr().is_ipv4() != pod_cidr.addr().is_ipv4();
        let secondary = [self.cluster.secondary_pod_cidr, self.cluster.secondary_service_cidr];
        ensure!(
            secondary == [None, None] || secondary.iter().all(|range| range.is_some_and(is_other_family)),
            "cluster.secondaryPodCIDR and cluster.secondaryServiceCIDR must be set together, in the other IP family than podCIDR"
        );

        ensure!(
            (self.cluster.cloud_provider == Some(CloudProvider::Metal))
                != self.cluster.load_balancer_addresses.is_empty(),
            "cluster.cloudProvider: metal and cluster.loadBalancerAddresses must be set together"
        );

        ensure!(is_dns_name(domain), "cluster.domain {domain:?} is not a DNS name");
        for name in tls_sans {
            let is_valid = name.parse::<IpAddr>().is_ok() || is_dns_name(name.trim_start_matches("*."));
            ensure!(is_valid, "cluster.tlsSANs: {name:?} is neither a DNS name nor an IP address");
        }

        for (key, path) in [("dataDir", &self.data_dir), ("backup.directory", &self.backup.directory)] {
            ensure!(path.is_absolute(), "{key} {} is not an absolute path", path.display());
        }

        if let Some(s3) = &self.backup.s3 {
            ensure!(
                split_s3_url(&s3.url).is_some(),
                "backup.s3.url {:?} is not of the form s3://BUCKET/PREFIX",
                s3.url
            );
            let is_whole = s3.access_key_id.is_some() == s3.secret_access_key.is_some();
            ensure!(is_whole, "backup.s3: accessKeyID and secretAccessKey must be set together");
        }

        let interval = self.backup.interval;
        ensure!(
            interval.is_zero() || interval >= BACKUP_INTERVAL_MIN,
            "backup.interval is at least 1m, or 0s for no schedule"
        );
        Ok(())
    }

    /// The value that the file gives a flag of the node.
    pub(crate) fn node_arg(&self, flag: &str) -> Option<&str> {
        args::value(&self.args.node, flag)
    }
}

impl Args {
    /// The entries of a master's components.
    pub(crate) fn of_master(&self) -> impl Iterator<Item = &String> {
        [&self.store, &self.apiserver, &self.scheduler, &self.controllers, &self.cloud_controller].into_iter().flatten()
    }

    pub(crate) fn lists_mut(&mut self) -> [&mut Vec<String>; 6] {
        [
            &mut self.store,
            &mut self.apiserver,
            &mut self.scheduler,
            &mut self.controllers,
            &mut self.cloud_controller,
            &mut self.node,
        ]
    }
}

impl Cluster {
    pub(crate) fn api_service_ip(&self) -> Result<IpAddr> {
        self.service_ip(1)
    }

    /// The address of cluster DNS.
    ///
    /// # Errors
    /// The Service range is too small.
    pub fn dns_service_ip(&self) -> Result<IpAddr> {
        self.service_ip(DNS_SERVICE_INDEX)
    }

    fn service_ip(&self, index: usize) -> Result<IpAddr> {
        let range = self.service_cidr;
        let found = range.hosts().filter(|address| *address != range.network()).nth(index - 1);
        found.with_context(|| format!("cluster.serviceCIDR {range} has fewer than {DNS_SERVICE_INDEX} addresses"))
    }
}

fn lowercase<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::<String>::deserialize(from)?.iter().map(|name| name.to_ascii_lowercase()).collect())
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<SignedDuration, D::Error> {
    let text = String::deserialize(from)?;
    parse_duration(&text)
        .map_err(|_| de::Error::custom(format!("backup.interval {text:?} is not a duration such as 30m, 6h or 1d")))
}

/// Reads a duration in Go's syntax, or one with days of 24 hours.
pub(crate) fn parse_duration(text: &str) -> Result<SignedDuration, jiff::Error> {
    let with_days = |_| text.parse::<Span>()?.to_duration(SpanRelativeTo::days_are_24_hours());
    xebec_duration::parse_nanos(text).map(SignedDuration::from_nanos).or_else(|_| text.parse().or_else(with_days))
}

/// Whether this is a lowercase RFC 1123 subdomain, as a Node's name must be.
pub(crate) fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_written_file_and_an_empty_one_give_the_defaults() {
        let dir = tempfile::tempdir().unwrap();
        Config::default().save(dir.path()).unwrap();
        assert_eq!(Config::load(dir.path()).unwrap(), Some(Config::default()));
        for text in ["", "# nothing\n", "\u{feff}---\r\nbackup:\r\n  interval: 6h\r\n", "args:\n", "cluster: {}\n---\n"]
        {
            assert_eq!(Config::parse(text).unwrap(), Config::default(), "{text:?}");
        }
        assert_eq!(Config::parse("backup: {retain: '3'}").unwrap(), Config::parse("backup: {retain: 3}").unwrap());
        assert_eq!(Config::default().cluster.dns_service_ip().unwrap().to_string(), "10.96.0.10");
    }

    #[test]
    fn an_invalid_file_is_rejected_with_the_line_or_the_key() {
        for (text, expected) in [
            ("args:\n  node: [token=secret]\n  kubelet: []\n", &["line 3", "kubelet"][..]),
            ("backup:\n  retain: 0\n", &["line 2"]),
            ("logFormat: xml\n", &["line 1", "xml"]),
            ("cluster: {podCIDR: 10.0.0.0/8}", &["overlap"]),
            ("cluster: {serviceCIDR: 10.96.0.0/29}", &["fewer than 10"]),
            ("cluster: {tlsSANs: ['https://api']}", &["tlsSANs"]),
            ("backup: {interval: daily}", &["such as 30m"]),
            ("backup: {interval: 5s}", &["at least 1m"]),
            ("backup: {s3: {url: bucket}}", &["s3://BUCKET"]),
            ("backup: {s3: {url: 's3://b', secretAccessKey: s3cr3t}}", &["together"]),
            ("cluster: {secondaryPodCIDR: 'fd00::/48'}", &["together"]),
            ("cluster: {cloudProvider: metal}", &["loadBalancerAddresses"]),
            ("dataDir: data", &["absolute"]),
        ] {
            let error = Config::parse(text).unwrap_err().to_string();
            assert!(
                expected.iter().all(|part| error.contains(part))
                    && !error.contains("=secret")
                    && !error.contains("s3cr3t"),
                "{text:?}: {error}"
            );
        }
    }

    #[test]
    fn days_and_capitals_are_understood() {
        let config = Config::parse("{backup: {interval: 1d}, cluster: {tlsSANs: [API.example.com]}}").unwrap();
        assert_eq!(config.backup.interval, SignedDuration::from_hours(24));
        assert_eq!(config.cluster.tls_sans, ["api.example.com"]);
    }
}
