//! The command line of `xebec apiserver`, with upstream's names. `/flagz` shows the serialized fields, so none may hold a secret.

use crate::runtime_config::{self, Setting};
use crate::serving::ServingFlags;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use xebec_apiserver_core::admission::Plugins;

/// Flags of the API server. Names and meanings are kube-apiserver's; authentication and authorization cannot be
/// switched off.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct Flags {
    /// Address to listen on.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::UNSPECIFIED))]
    pub bind_address: IpAddr,
    /// Port of HTTPS with authentication and authorization; 0 takes a free one.
    #[arg(long, default_value_t = 6443)]
    pub secure_port: u16,
    /// Address under which members of the cluster reach this API server (default: the bind address).
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,
    /// Store endpoints, separated by commas; requests fail over among them.
    #[arg(long, value_delimiter = ',', required = true)]
    pub etcd_servers: Vec<String>,
    /// Certificate authority of the store's serving certificates.
    #[arg(long)]
    pub etcd_cafile: Option<PathBuf>,
    /// Client certificate for the store.
    #[arg(long)]
    pub etcd_certfile: Option<PathBuf>,
    /// Key of the client certificate for the store.
    #[arg(long)]
    pub etcd_keyfile: Option<PathBuf>,
    /// Prefix of all keys in the store.
    #[arg(long, default_value = "/registry")]
    pub etcd_prefix: String,
    /// Serving certificate (PEM, with intermediates).
    #[arg(long, default_value = "CERT_DIR/apiserver.crt")]
    pub tls_cert_file: PathBuf,
    /// Key of the serving certificate.
    #[arg(long, default_value = "CERT_DIR/apiserver.key")]
    pub tls_private_key_file: PathBuf,
    /// Authority whose client certificates are accepted: CN is the user, O the groups.
    #[arg(long)]
    pub client_ca_file: PathBuf,
    /// Issuer of ServiceAccount tokens; the first one signs, all are accepted.
    #[arg(long, value_delimiter = ',', default_value = "https://kubernetes.default.svc.cluster.local")]
    pub service_account_issuer: Vec<String>,
    /// Keys (PEM: public, private or certificates) that verify ServiceAccount tokens; may be repeated. Required without --service-account-signing-endpoint.
    #[arg(long)]
    pub service_account_key_file: Vec<PathBuf>,
    /// Private key that signs ServiceAccount tokens. Required without --service-account-signing-endpoint.
    #[arg(long)]
    pub service_account_signing_key_file: Option<PathBuf>,
    /// Unix socket of an external signer of ServiceAccount tokens, as a path or as @NAME. It replaces both key files.
    #[arg(long, value_name = "SOCKET")]
    pub service_account_signing_endpoint: Option<String>,
    /// Audiences of the API server (default: the first issuer).
    #[arg(long, value_delimiter = ',')]
    pub api_audiences: Vec<String>,
    /// Longest lifetime of a ServiceAccount token, in seconds (0: no bound).
    #[arg(long, default_value_t = 0)]
    pub service_account_max_token_expiration_seconds: u64,
    /// AdmissionConfiguration file (YAML) with the defaults and exemptions of the PodSecurity plugin.
    #[arg(long)]
    pub admission_control_config_file: Option<PathBuf>,
    /// Admission plugins to turn on. AlwaysPullImages and DenyServiceExternalIPs are off by default.
    #[arg(long, value_delimiter = ',', value_parser = built_in_plugin)]
    pub enable_admission_plugins: Vec<String>,
    /// Admission plugins to turn off.
    #[arg(long, value_delimiter = ',', value_parser = OPTIONAL_PLUGINS)]
    pub disable_admission_plugins: Vec<String>,
    /// Only true: Pod Security admission forbids privileged containers, by namespace or by default.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true",
        value_parser = |text: &str| only(text, true, "forbid privileged containers with Pod Security admission"))]
    pub allow_privileged: bool,
    /// Only false: there is no /debug/pprof.
    #[arg(long, default_value = "false", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true",
        value_parser = |text: &str| only(text, false, "there is no /debug/pprof"))]
    pub profiling: bool,
    /// Types of a Node's addresses at which its kubelet is reached, best first.
    #[arg(long, value_delimiter = ',', default_value = "InternalIP,Hostname,ExternalIP",
        value_parser = ["Hostname", "InternalIP", "ExternalIP", "InternalDNS", "ExternalDNS"])]
    pub kubelet_preferred_address_types: Vec<String>,
    /// Range of ClusterIPs; with a comma, a second one of the other family.
    #[arg(long, default_value = "10.96.0.0/16")]
    pub service_cluster_ip_range: String,
    /// Range of node ports, inclusive.
    #[arg(long, default_value = "30000-32767")]
    pub service_node_port_range: String,
    /// Client certificate for kubelets.
    #[arg(long)]
    pub kubelet_client_certificate: Option<PathBuf>,
    /// Key of the client certificate for kubelets.
    #[arg(long)]
    pub kubelet_client_key: Option<PathBuf>,
    /// Authority of the kubelets' serving certificates (default: the client CA).
    #[arg(long)]
    pub kubelet_certificate_authority: Option<PathBuf>,
    /// API aggregation.
    #[command(flatten)]
    #[serde(flatten)]
    pub aggregation: crate::aggregation::AggregationFlags,
    /// Added to --max-mutating-requests-inflight, the requests executed at once; priority levels share them.
    #[arg(long, default_value_t = 400)]
    pub max_requests_inflight: usize,
    /// Added to --max-requests-inflight, the requests executed at once; priority levels share them.
    #[arg(long, default_value_t = 200)]
    pub max_mutating_requests_inflight: usize,
    /// Deadline of a request other than watch, logs, exec, attach, port forwarding and proxy, such as 1m0s.
    #[arg(long, default_value = "1m0s", value_parser = duration)]
    pub request_timeout: Duration,
    /// Lower bound of a watch's lifetime in seconds when the client names none; the upper is twice that.
    #[arg(long, default_value_t = 1800)]
    pub min_request_timeout: u64,
    /// Authenticate requests without credentials as system:anonymous (authorization still decides).
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    pub anonymous_auth: bool,
    /// Time for requests in flight to finish at shutdown, in seconds.
    #[arg(long, default_value_t = 5)]
    pub shutdown_grace_seconds: u64,
    /// Optional authenticators.
    #[command(flatten)]
    #[serde(flatten)]
    pub authentication: crate::authn::AuthenticationFlags,
    /// The chain of authorizers.
    #[command(flatten)]
    #[serde(flatten)]
    pub authorization: crate::authz::AuthorizationFlags,
    /// Auditing.
    #[command(flatten)]
    #[serde(flatten)]
    pub audit: crate::audit::AuditFlags,
    /// Encryption at rest.
    #[command(flatten)]
    #[serde(flatten)]
    pub encryption: crate::encryption::EncryptionFlags,
    #[command(flatten)]
    #[serde(flatten)]
    pub serving: ServingFlags,
    /// Time after its last change at which an Event is deleted, such as 1h0m0s.
    #[arg(long, default_value = "1h", value_parser = duration)]
    pub event_ttl: Duration,
    /// Sign a pod's default token for a year, for programs that read it once. It still ends with its pod.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub service_account_extend_token_expiration: bool,
    /// Time at shutdown in which /readyz fails and requests are still served, such as 10s.
    #[arg(long, default_value = "0s", value_parser = xebec_duration::parse)]
    pub shutdown_delay_duration: Duration,
    /// Built-in API versions and resources to turn on or off, such as api/alpha=false,batch/v1/cronjobs=false.
    #[arg(long, value_name = "KEY=BOOL", value_delimiter = ',')]
    pub runtime_config: Vec<Setting>,
    /// Queue requests by priority level. If false, those beyond the two --max-*-inflight limits get 429; 0 is no limit.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub enable_priority_and_fairness: bool,
    /// How the endpoints of the `kubernetes` Service are maintained.
    #[arg(long, value_enum, default_value = "lease")]
    pub endpoint_reconciler_type: EndpointReconciler,
    /// Do not verify the kubelets' serving certificates, which kubeadm leaves self-signed. Logs and exec can then be intercepted.
    #[arg(long, default_value = "false", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub kubelet_insecure_tls: bool,
    /// TracingConfiguration file: the OpenTelemetry collector that gets spans, and the share of requests that are sampled.
    #[arg(long, value_name = "FILE")]
    pub tracing_config_file: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    pub journal: JournalFlags,
    #[command(flatten)]
    #[serde(skip)]
    pub version: crate::cluster_version::VersionFlags,
}

const JOURNAL_RETENTION_DAYS_DEFAULT: u64 = 7;
const JOURNAL_DISK_PERCENT_DEFAULT: u8 = 10;

/// Flags of the journal of changes.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct JournalFlags {
    /// Directory for this server's copy of the journal of changes. Without it there is no journal; a master has DATA_DIR/journal.
    #[arg(long, value_name = "DIR")]
    pub journal_dir: Option<PathBuf>,
    /// Age at which changes leave the journal, such as 7d or 36h; 0 turns the journal off.
    #[arg(long, default_value = "7d", value_parser = retention)]
    pub journal_retention: Duration,
    /// Share of its disk that the journal may take, in percent. Beyond it, the oldest changes leave earlier.
    #[arg(long, default_value_t = JOURNAL_DISK_PERCENT_DEFAULT, value_parser = clap::value_parser!(u8).range(1..=90))]
    pub journal_disk_percent: u8,
}

impl Default for JournalFlags {
    fn default() -> Self {
        Self {
            journal_dir: None,
            journal_retention: Duration::from_hours(24 * JOURNAL_RETENTION_DAYS_DEFAULT),
            journal_disk_percent: JOURNAL_DISK_PERCENT_DEFAULT,
        }
    }
}

impl JournalFlags {
    /// The journal's directory; `None` if the journal is off.
    pub fn dir(&self) -> Option<&Path> {
        self.journal_dir.as_deref().filter(|_| !self.journal_retention.is_zero())
    }

    /// Rejects limits without a directory. clap cannot, since a master sets the directory after it has parsed the others.
    pub(crate) fn check(&self) -> Result<(), crate::Error> {
        let has_retention = ![Duration::ZERO, Self::default().journal_retention].contains(&self.journal_retention);
        if self.journal_dir.is_none() && (has_retention || self.journal_disk_percent != JOURNAL_DISK_PERCENT_DEFAULT) {
            let flag = if has_retention { "journal-retention" } else { "journal-disk-percent" };
            return Err(crate::Error::Flag { flag, reason: "requires --journal-dir".into() });
        }
        Ok(())
    }
}

/// Parses a number of days, or a duration in Go's syntax.
fn retention(text: &str) -> Result<Duration, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u16>().ok());
    match days {
        Some(days) => Ok(Duration::from_hours(24 * u64::from(days))),
        None => xebec_duration::parse(text).map_err(|_| "use a value like 7d or 36h, or 0 for no journal".to_owned()),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum EndpointReconciler {
    /// They are the API servers that hold a lease.
    Lease,
    /// They are left alone.
    None,
}

impl Flags {
    /// A stable resource that `--runtime-config` turns off. The control loops and the nodes cannot run without them.
    pub fn disabled_stable_resource(&self) -> Option<&'static str> {
        // They use none that a later release has added.
        let mut disabled = runtime_config::disabled(&self.runtime_config).into_iter();
        let needed = disabled.find(|resource| {
            runtime_config::maturity(resource) == "ga" && xebec_api::resource::resources().contains(resource)
        });
        needed.map(|resource| resource.plural)
    }

    pub(crate) fn plugins(&self) -> Result<Plugins, crate::Error> {
        let enabled = &self.enable_admission_plugins;
        if let Some(name) = self.disable_admission_plugins.iter().find(|name| enabled.contains(name)) {
            return Err(crate::Error::Flag {
                flag: "disable-admission-plugins",
                reason: format!("{name} is also enabled"),
            });
        }

        let is_disabled = |plugin: &str| self.disable_admission_plugins.iter().any(|name| name == plugin);
        let mut plugins = Plugins::default();
        plugins.always_pull_images = enabled.iter().any(|name| name == ALWAYS_PULL_IMAGES);
        plugins.deny_external_ips = enabled.iter().any(|name| name == DENY_EXTERNAL_IPS);
        plugins.skip_service_account = is_disabled(SERVICE_ACCOUNT);
        plugins.skip_declared_features = is_disabled(DECLARED_FEATURES);
        plugins.skip_pod_resize = is_disabled(POD_RESIZE);
        Ok(plugins)
    }
}

const ALWAYS_PULL_IMAGES: &str = "AlwaysPullImages";
const DENY_EXTERNAL_IPS: &str = "DenyServiceExternalIPs";
const SERVICE_ACCOUNT: &str = "ServiceAccount";
const DECLARED_FEATURES: &str = "NodeDeclaredFeatureValidator";
const POD_RESIZE: &str = "PodResizeValidator";
/// The admission plugins that can be off. Each name is accepted in every release, also before its plugin runs.
pub const OPTIONAL_PLUGINS: [&str; 5] =
    [SERVICE_ACCOUNT, ALWAYS_PULL_IMAGES, DENY_EXTERNAL_IPS, DECLARED_FEATURES, POD_RESIZE];
/// The admission plugins that are on by default, by upstream's names.
const ADMISSION_PLUGINS: &str = "CertificateApproval CertificateSigning CertificateSubjectRestriction ClusterTrustBundleAttest \
    DefaultIngressClass DefaultStorageClass DefaultTolerationSeconds LimitRanger MutatingAdmissionPolicy \
    MutatingAdmissionWebhook NamespaceLifecycle NodeRestriction PersistentVolumeClaimResize PodSecurity PodTopologyLabels \
    Priority ResourceQuota RuntimeClass ServiceAccount StorageObjectInUseProtection TaintNodesByCondition \
    ValidatingAdmissionPolicy ValidatingAdmissionWebhook";

pub fn built_in_plugin(name: &str) -> Result<String, &'static str> {
    let is_known = OPTIONAL_PLUGINS.contains(&name) || ADMISSION_PLUGINS.split(' ').any(|known| known == name);
    is_known.then(|| name.to_owned()).ok_or("Xebec has no such admission plugin; an admission policy may replace it")
}

/// Parses a boolean flag of which one value can be honoured.
pub fn only(text: &str, supported: bool, reason: &str) -> Result<bool, String> {
    if text.parse() == Ok(supported) { Ok(supported) } else { Err(format!("only {supported} is supported: {reason}")) }
}

/// Parses a positive duration in Go's syntax.
pub fn duration(text: &str) -> Result<Duration, String> {
    let nanos = xebec_api::time::parse_duration(text).map_err(|error| error.to_string())?;
    let nanos = u64::try_from(nanos).ok().filter(|nanos| *nanos > 0);
    nanos.map(Duration::from_nanos).ok_or_else(|| "the duration must be positive".into())
}
