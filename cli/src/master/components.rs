//! The configuration of each component: its defaults, then what follows from the master's flags, then the operator's overrides.

use std::{
    ffi::OsString,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use serde_json::json;
use xebec_controllers::cloud_manager;

use super::{
    Flags,
    overrides::{Overrides, set_unless_overridden},
};
use crate::shared_flags;

/// The store's flags that configure the log, which in a master belongs to the whole process.
const STORE_LOG_FLAGS: [&str; 3] = ["log_level", "log_format", "log_outputs"];
/// In the data directory: the API server's copy of the journal of changes.
const JOURNAL_DIR: &str = "journal";
/// With the time that the children have to stop, this stays within the 90 s after which systemd kills a service.
const SHUTDOWN_DELAY_MAX: Duration = Duration::from_secs(30);

/// The flags that each component would get as a process of its own.
#[derive(Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "the supervisor only checks them"))]
pub(super) struct Components {
    pub(super) store: xebec_store::Flags,
    pub(super) apiserver: xebec_apiserver::Flags,
    pub(super) loops: ControlLoops,
}

/// The flags of the components that share the third child.
#[derive(Debug)]
pub(super) struct ControlLoops {
    pub(super) scheduler: xebec_scheduler::Flags,
    pub(super) controllers: xebec_controllers::Flags,
    pub(super) cloud_controller: Option<cloud_manager::Flags>,
}

impl Components {
    /// Configures all components, and writes the kubeconfig files of the scheduler and the controllers.
    pub(super) fn configure(
        master: &Flags,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self> {
        let store = store(master, environment)?;
        check_data_dir(master, &store)?;
        let apiserver = apiserver(master, &store)?;
        let data_dir = &master.data_dir;
        fs::create_dir_all(data_dir).with_context(|| format!("failed to create {}", data_dir.display()))?;
        let loops = ControlLoops::configure(master, &apiserver)?;
        Ok(Self { store, apiserver, loops })
    }
}

impl ControlLoops {
    /// Also writes their kubeconfig files.
    pub(super) fn configure(master: &Flags, apiserver: &xebec_apiserver::Flags) -> Result<Self> {
        let scheduler = scheduler(master, apiserver)?;
        let controllers = controllers(master, apiserver)?;
        let has_cloud = !master.cloud_controller_arg.is_empty();
        let cloud_controller = has_cloud.then(|| cloud_controller(master, &controllers)).transpose()?;

        Ok(Self { scheduler, controllers, cloud_controller })
    }
}

/// Has the components read their flags and files as at a start. It can run beside the master.
pub(crate) fn check(master: &Flags) -> Result<()> {
    let store = store(master, std::env::vars_os())?;
    apiserver(master, &store)?.check().context("args.apiserver")?;

    let scheduler = Overrides::new::<shared_flags::Scheduler>("scheduler", &master.scheduler_arg)?.over_defaults()?;
    xebec_scheduler::check(&scheduler).context("args.scheduler")?;

    if !master.cloud_controller_arg.is_empty() {
        let controllers = Overrides::new::<shared_flags::Controllers>("controllers", &[])?.over_defaults()?;
        cloud_controller(master, &controllers)?;
    }
    Ok(())
}

/// A new store must not start beside a store's files, as it would after a snapshot was restored into the master's own directory.
pub(super) fn check_data_dir(master: &Flags, store: &xebec_store::Flags) -> Result<()> {
    let names =
        |dir: &std::path::Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let Some(store_dir) = store.data_dir.as_ref().filter(|dir| names(dir).next().is_none()) else { return Ok(()) };
    let is_own = |name: &OsString| {
        let path = master.data_dir.join(name);
        let configured = [Some(store_dir), Some(&master.cert_dir), store.wal_dir.as_ref()];
        // Files such as logs and kubeconfigs hold no data; a store's directory has subdirectories.
        let is_data = path.is_dir() || path.extension().is_some_and(|extension| extension == "db");
        let is_known = name == "lost+found" || name == JOURNAL_DIR;
        !is_data || is_known || configured.into_iter().flatten().any(|own| own.starts_with(&path))
    };
    match names(&master.data_dir).find(|name| !is_own(name)) {
        Some(name) => bail!(
            "refusing to start an empty store beside {}; restore a snapshot into {}, or move that away",
            master.data_dir.join(name).display(),
            store_dir.display()
        ),
        None => Ok(()),
    }
}

pub(super) fn store(
    master: &Flags,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<xebec_store::Flags> {
    let overrides = Overrides::new::<xebec_store::Flags>("store", &master.store_arg)?;
    if let Some(field) = STORE_LOG_FLAGS.iter().find(|field| overrides.has(field)) {
        bail!("--store-arg {}: a master has one log for all components; set XEBEC_LOG", field.replace('_', "-"));
    }

    // The store has its own reader, for etcd's syntax and ETCD_* variables, and no required flags.
    let mut flags = xebec_store::Flags::read(overrides.words(), environment).context("invalid --store-arg")?;

    let file = |name: &str| Some(master.cert_dir.join("etcd").join(name));
    let client_url = url(master.advertise_address, master.store_client_port);
    let peer_url = url(master.advertise_address, master.store_peer_port);
    let mut listen_client_urls = vec![client_url.clone()];
    if !master.advertise_address.is_loopback() {
        listen_client_urls.push(url(Ipv4Addr::LOCALHOST.into(), master.store_client_port));
    }

    set_unless_overridden!(flags, overrides, {
        name: master.name.clone(),
        data_dir: Some(master.data_dir.join("store")),
        listen_client_urls: listen_client_urls,
        advertise_client_urls: vec![client_url],
        listen_peer_urls: vec![peer_url.clone()],
        initial_advertise_peer_urls: vec![peer_url],
        initial_cluster: Some(master.initial_cluster.clone()).filter(|members| !members.is_empty()),
        initial_cluster_state: master.initial_cluster_state.clone(),
        initial_cluster_token: master.initial_cluster_token.clone(),
        cert_file: file("server.crt"),
        key_file: file("server.key"),
        client_cert_auth: true,
        trusted_ca_file: file("ca.crt"),
        peer_cert_file: file("peer.crt"),
        peer_key_file: file("peer.key"),
        peer_client_cert_auth: true,
        peer_trusted_ca_file: file("ca.crt"),
    });
    Ok(flags)
}

pub(super) fn apiserver(master: &Flags, store: &xebec_store::Flags) -> Result<xebec_apiserver::Flags> {
    let overrides = Overrides::new::<shared_flags::Apiserver>("apiserver", &master.apiserver_arg)?;
    let mut flags: xebec_apiserver::Flags = overrides.over_defaults()?;
    anyhow::ensure!(
        flags.shutdown_delay_duration <= SHUTDOWN_DELAY_MAX,
        "--apiserver-arg: shutdown-delay-duration is at most {SHUTDOWN_DELAY_MAX:?} in a master, which must stop in time"
    );
    if let Some(resource) = flags.disabled_stable_resource() {
        bail!(
            "--apiserver-arg: runtime-config turns off {resource}; a master's control loops need all stable versions"
        );
    }

    let file = |name: &str| master.cert_dir.join(name);
    let service_ranges = [master.service_cluster_ip_range]
        .into_iter()
        .chain(master.secondary.service_cluster_ip_range)
        .map(|range| range.to_string());
    set_unless_overridden!(flags, overrides, {
        advertise_address: Some(master.advertise_address),
        bind_address: bind_address(master.advertise_address),
        secure_port: master.secure_port,
        // Only this master's member: while that is down, the API server is not ready, and clients use another master.
        etcd_servers: store.advertise_client_urls.clone(),
        etcd_cafile: Some(file("etcd/ca.crt")),
        etcd_certfile: Some(file("apiserver-etcd-client.crt")),
        etcd_keyfile: Some(file("apiserver-etcd-client.key")),
        tls_cert_file: file("apiserver.crt"),
        tls_private_key_file: file("apiserver.key"),
        client_ca_file: file("ca.crt"),
        service_cluster_ip_range: service_ranges.collect::<Vec<_>>().join(","),
        kubelet_client_certificate: Some(file("apiserver-kubelet-client.crt")),
        kubelet_client_key: Some(file("apiserver-kubelet-client.key")),
        kubelet_certificate_authority: Some(file("ca.crt")),
        journal.journal_dir: Some(master.data_dir.join(JOURNAL_DIR)),
    });
    if flags.service_account_signing_endpoint.is_none() {
        set_unless_overridden!(flags, overrides, {
            service_account_key_file: vec![file("sa.pub")],
            service_account_signing_key_file: Some(file("sa.key")),
        });
    }
    // A certificate directory from before API aggregation has no front-proxy CA.
    if file("front-proxy-ca.crt").exists() {
        let one = |value: &str| vec![value.to_owned()];
        set_unless_overridden!(flags, overrides, {
            authentication.request_header.requestheader_client_ca_file: Some(file("front-proxy-ca.crt")),
            authentication.request_header.requestheader_allowed_names: one("front-proxy-client"),
            authentication.request_header.requestheader_username_headers: one("X-Remote-User"),
            authentication.request_header.requestheader_uid_headers: one("X-Remote-Uid"),
            authentication.request_header.requestheader_group_headers: one("X-Remote-Group"),
            authentication.request_header.requestheader_extra_headers_prefix: one("X-Remote-Extra-"),
        });
    }
    if file("front-proxy-client.crt").exists() {
        set_unless_overridden!(flags, overrides, {
            aggregation.proxy_client_cert_file: Some(file("front-proxy-client.crt")),
            aggregation.proxy_client_key_file: Some(file("front-proxy-client.key")),
        });
    }
    Ok(flags)
}

fn scheduler(master: &Flags, apiserver: &xebec_apiserver::Flags) -> Result<xebec_scheduler::Flags> {
    let overrides = Overrides::new::<shared_flags::Scheduler>("scheduler", &master.scheduler_arg)?;
    let mut flags: xebec_scheduler::Flags = overrides.over_defaults()?;
    set_unless_overridden!(flags, overrides, {
        kubeconfig: write_kubeconfig(master, apiserver, "scheduler")?,
        leader_elect_identity: Some(master.name.clone()),
        health_address: master.scheduler_health_address,
    });
    Ok(flags)
}

fn controllers(master: &Flags, apiserver: &xebec_apiserver::Flags) -> Result<xebec_controllers::Flags> {
    let overrides = Overrides::new::<shared_flags::Controllers>("controllers", &master.controllers_arg)?;
    let mut flags: xebec_controllers::Flags = overrides.over_defaults()?;

    let file = |name: &str| Some(master.cert_dir.join(name));
    set_unless_overridden!(flags, overrides, {
        kubeconfig: write_kubeconfig(master, apiserver, "controller-manager")?,
        leader_elect_identity: Some(master.name.clone()),
        allocate_node_cidrs: true,
        cluster_cidr: Some(master.cluster_cidr),
        service_cluster_ip_range: Some(master.service_cluster_ip_range),
        secondary.cluster_cidr: master.secondary.cluster_cidr,
        secondary.service_cluster_ip_range: master.secondary.service_cluster_ip_range,
        root_ca_file: file("ca.crt"),
        service_account_private_key_file: file("sa.key"),
        cluster_signing_cert_file: file("ca.crt"),
        cluster_signing_key_file: file("ca.key"),
        apiserver_cert_file: file("apiserver.crt"),
        use_service_account_credentials: true,
        node_monitor_grace_period: master.node_monitor_grace_period,
        health_address: master.controllers_health_address,
    });
    Ok(flags)
}

fn cloud_controller(master: &Flags, controllers: &xebec_controllers::Flags) -> Result<cloud_manager::Flags> {
    let overrides = Overrides::new::<shared_flags::CloudController>("cloud-controller", &master.cloud_controller_arg)?;
    anyhow::ensure!(overrides.has("cloud_provider"), "--cloud-controller-arg: cloud-provider is required");
    let given: shared_flags::CloudController = overrides.over_defaults()?;
    given.warn_of_ineffective();

    let mut flags = given.own;
    set_unless_overridden!(flags, overrides, {
        kubeconfig: controllers.kubeconfig.clone(),
        leader_elect_identity: Some(master.name.clone()),
        cluster_cidr: [master.cluster_cidr].into_iter().chain(master.secondary.cluster_cidr).collect(),
    });
    Ok(flags)
}

fn url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}

/// Masters on the loopback address listen on it only; others listen on every address of their host.
fn bind_address(advertised: IpAddr) -> IpAddr {
    match advertised {
        _ if advertised.is_loopback() => advertised,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        // Such a socket also accepts IPv4, by which the local components connect.
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Writes the kubeconfig with which a component reaches this master's API server, and returns its path.
fn write_kubeconfig(master: &Flags, apiserver: &xebec_apiserver::Flags, component: &str) -> Result<PathBuf> {
    let file = |name: &str| {
        let path = master.cert_dir.join(name);
        fs::canonicalize(&path).with_context(|| format!("failed to find {}", path.display()))
    };
    let address = Some(apiserver.bind_address).filter(|address| !address.is_unspecified());
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "local",
        "clusters": [{"name": "local", "cluster": {
            "server": url(address.unwrap_or(Ipv4Addr::LOCALHOST.into()), apiserver.secure_port),
            "certificate-authority": file("ca.crt")?}}],
        "users": [{"name": component, "user": {
            "client-certificate": file(&format!("{component}.crt"))?,
            "client-key": file(&format!("{component}.key"))?}}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": component}}],
    });
    let path = master.data_dir.join(format!("{component}.kubeconfig"));

    // Only if it changed, so that a master starts on a full disk.
    let text = serde_json::to_vec_pretty(&config)?;
    if !fs::read(&path).is_ok_and(|found| found == text) {
        xebec_machine::files::write_atomically(&path, text, 0o644)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(path)
}
