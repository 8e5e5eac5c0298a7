//! Released items that have a successor. Each converts its arguments and calls that.

use futures::future::BoxFuture;
use live::flags::{EndpointReconciler, OPTIONAL_PLUGINS, built_in_plugin, duration, only};
use live::{Error, ServingFlags, Setting};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Serves until `stop`.
///
/// # Errors
/// Flags, files or the port cannot be used. An absent store is no error: the server starts and is not ready.
#[deprecated(note = "run `xebec apiserver`")]
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    CommandLine::from(flags).run(stop)
}

/// Serves on a listener that is open already.
///
/// # Errors
/// As [`run`].
#[deprecated(note = "run `xebec apiserver`")]
pub fn run_on(flags: Flags, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    CommandLine::from(flags).run_on(listener, stop)
}

/// Flags of the API server. Names and meanings are kube-apiserver's; authentication and authorization cannot be
/// switched off.
#[deprecated(note = "run `xebec apiserver`")]
#[derive(Clone, Debug, clap::Args)]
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
    /// Keys (PEM: public, private or certificates) that verify ServiceAccount tokens; may be repeated.
    #[arg(long, required = true)]
    pub service_account_key_file: Vec<PathBuf>,
    /// Private key that signs ServiceAccount tokens.
    #[arg(long)]
    pub service_account_signing_key_file: PathBuf,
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
    pub aggregation: live::AggregationFlags,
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
    pub authentication: live::AuthenticationFlags,
    /// The chain of authorizers.
    #[command(flatten)]
    pub authorization: live::AuthorizationFlags,
    /// Auditing.
    #[command(flatten)]
    pub audit: live::AuditFlags,
    /// Encryption at rest.
    #[command(flatten)]
    pub encryption: live::EncryptionFlags,
}

/// The API server's configuration.
#[deprecated(note = "run `xebec apiserver`")]
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct CommandLine {
    /// The flags of release 0.2.
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    serving: ServingFlags,
    /// Time after its last change at which an Event is deleted, such as 1h0m0s.
    #[arg(long, default_value = "1h", value_parser = duration)]
    event_ttl: Duration,
    /// Sign a pod's default token for a year, for programs that read it once. It still ends with its pod.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    service_account_extend_token_expiration: bool,
    /// Time at shutdown in which /readyz fails and requests are still served, such as 10s.
    #[arg(long, default_value = "0s", value_parser = xebec_duration::parse)]
    pub shutdown_delay_duration: Duration,
    /// Built-in API versions and resources to turn on or off, such as api/alpha=false,batch/v1/cronjobs=false.
    #[arg(long, value_name = "KEY=BOOL", value_delimiter = ',')]
    runtime_config: Vec<Setting>,
    /// Queue requests by priority level. If false, those beyond the two --max-*-inflight limits get 429; 0 is no limit.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_priority_and_fairness: bool,
    /// How the endpoints of the `kubernetes` Service are maintained.
    #[arg(long, value_enum, default_value = "lease")]
    endpoint_reconciler_type: EndpointReconciler,
    /// Do not verify the kubelets' serving certificates, which kubeadm leaves self-signed. Logs and exec can then be intercepted.
    #[arg(long, default_value = "false", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    kubelet_insecure_tls: bool,
}

impl From<Flags> for CommandLine {
    fn from(flags: Flags) -> Self {
        Self {
            flags,
            serving: ServingFlags::default(),
            event_ttl: Duration::from_hours(1),
            service_account_extend_token_expiration: true,
            shutdown_delay_duration: Duration::ZERO,
            runtime_config: Vec::new(),
            enable_priority_and_fairness: true,
            endpoint_reconciler_type: EndpointReconciler::Lease,
            kubelet_insecure_tls: false,
        }
    }
}

impl CommandLine {
    /// As [`run`].
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        live::run(self.complete(), stop)
    }

    /// As [`run_on`].
    pub fn run_on(self, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        live::run_on(self.complete(), listener, stop)
    }

    /// Reads the flags and their files as a start does, without listening or connecting. It needs a tokio runtime.
    ///
    /// # Errors
    /// Flags or files cannot be used.
    pub fn check(&self) -> Result<(), Error> {
        self.clone().complete().check()
    }

    /// A stable resource that `--runtime-config` turns off. The control loops and the nodes cannot run without them.
    pub fn disabled_stable_resource(&self) -> Option<&'static str> {
        self.clone().complete().disabled_stable_resource()
    }

    fn complete(self) -> live::Flags {
        let flags = self.flags;
        live::Flags {
            bind_address: flags.bind_address,
            secure_port: flags.secure_port,
            advertise_address: flags.advertise_address,
            etcd_servers: flags.etcd_servers,
            etcd_cafile: flags.etcd_cafile,
            etcd_certfile: flags.etcd_certfile,
            etcd_keyfile: flags.etcd_keyfile,
            etcd_prefix: flags.etcd_prefix,
            tls_cert_file: flags.tls_cert_file,
            tls_private_key_file: flags.tls_private_key_file,
            client_ca_file: flags.client_ca_file,
            service_account_issuer: flags.service_account_issuer,
            service_account_key_file: flags.service_account_key_file,
            service_account_signing_key_file: Some(flags.service_account_signing_key_file),
            service_account_signing_endpoint: None,
            api_audiences: flags.api_audiences,
            service_account_max_token_expiration_seconds: flags.service_account_max_token_expiration_seconds,
            admission_control_config_file: flags.admission_control_config_file,
            enable_admission_plugins: flags.enable_admission_plugins,
            disable_admission_plugins: flags.disable_admission_plugins,
            allow_privileged: flags.allow_privileged,
            profiling: flags.profiling,
            kubelet_preferred_address_types: flags.kubelet_preferred_address_types,
            service_cluster_ip_range: flags.service_cluster_ip_range,
            service_node_port_range: flags.service_node_port_range,
            kubelet_client_certificate: flags.kubelet_client_certificate,
            kubelet_client_key: flags.kubelet_client_key,
            kubelet_certificate_authority: flags.kubelet_certificate_authority,
            aggregation: flags.aggregation,
            max_requests_inflight: flags.max_requests_inflight,
            max_mutating_requests_inflight: flags.max_mutating_requests_inflight,
            request_timeout: flags.request_timeout,
            min_request_timeout: flags.min_request_timeout,
            anonymous_auth: flags.anonymous_auth,
            shutdown_grace_seconds: flags.shutdown_grace_seconds,
            authentication: flags.authentication,
            authorization: flags.authorization,
            audit: flags.audit,
            encryption: flags.encryption,
            serving: self.serving,
            event_ttl: self.event_ttl,
            service_account_extend_token_expiration: self.service_account_extend_token_expiration,
            shutdown_delay_duration: self.shutdown_delay_duration,
            runtime_config: self.runtime_config,
            enable_priority_and_fairness: self.enable_priority_and_fairness,
            endpoint_reconciler_type: self.endpoint_reconciler_type,
            kubelet_insecure_tls: self.kubelet_insecure_tls,
            tracing_config_file: None,
            journal: live::JournalFlags::default(),
            version: live::VersionFlags::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};

    const REQUIRED: [&str; 4] = [
        "--etcd-servers=s",
        "--client-ca-file=c",
        "--service-account-key-file=k",
        "--service-account-signing-key-file=k",
    ];

    fn parse<F: Args + FromArgMatches>(words: &[&str]) -> F {
        let command = F::augment_args(Command::new("xebec").no_binary_name(true));
        F::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    #[test]
    fn the_flags_that_a_released_form_lacks_have_their_defaults() {
        let released = CommandLine::from(parse::<Flags>(&REQUIRED)).complete();

        assert_eq!(format!("{released:?}"), format!("{:?}", parse::<live::Flags>(&REQUIRED)));
    }

    #[test]
    fn both_command_lines_give_the_same_flags() {
        let words = [&REQUIRED[..], &["--secure-port=7", "--event-ttl=7s", "--cert-dir=d"]].concat();

        let released = parse::<CommandLine>(&words).complete();

        assert_eq!(format!("{released:?}"), format!("{:?}", parse::<live::Flags>(&words)));
    }
}
