//! The parts of config.yaml under which the old kubelets, network and DNS go on working, and the way back stays open.

use anyhow::Result;
use ipnet::IpNet;
use serde_json::{Value, json};
use xebec_installer_core::{
    args::{self, ENCRYPTION_FLAG, KUBELET_INSECURE_FLAG, OTHER_NETWORK},
    encryption::covers_secrets,
    kubeadm::StaticPod,
};

use super::{InputError, source::Source};
use crate::{
    files,
    machine::{
        Machine,
        config::{CloudProvider, Cluster},
        encryption, read_document,
    },
};

const SERVICE_NAME_PREFIX: &str = "kubernetes.default.svc.";

/// Gives the machine the old cluster's ranges, domain and names.
pub fn adopt_cluster(source: &Source, machine: &mut Machine) -> Result<()> {
    let stated = machine.config.cluster.clone();
    let cluster = &mut machine.config.cluster;
    (cluster.service_cidr, cluster.secondary_service_cidr) = ranges(&source.api_server, "service-cluster-ip-range")?;
    if source.controllers.value("cluster-cidr").is_some() {
        (cluster.pod_cidr, cluster.secondary_pod_cidr) = ranges(&source.controllers, "cluster-cidr")?;
    }
    if source.controllers.value("cloud-provider") == Some("external") {
        cluster.cloud_provider.get_or_insert(CloudProvider::External);
    }

    let names = source.certificate("apiserver.crt")?.alternative_names;
    let issuer = source.api_server.value("service-account-issuer").map(|url| url.trim_start_matches("https://"));
    let mut candidates =
        issuer.into_iter().filter(|name| names.contains(*name)).chain(names.iter().map(String::as_str));
    if let Some(domain) = candidates.find_map(|name| name.strip_prefix(SERVICE_NAME_PREFIX)) {
        cluster.domain = domain.to_owned();
    }

    // Every master's certificate has these for itself.
    let own = &machine.installation;
    let usual = [own.name.clone(), own.address.to_string(), cluster.api_service_ip()?.to_string()];
    for name in names.iter().map(|name| name.to_ascii_lowercase()) {
        let is_service = format!("{SERVICE_NAME_PREFIX}{}.", cluster.domain).starts_with(&format!("{name}."));
        if !is_service && !usual.contains(&name) && !cluster.tls_sans.contains(&name) {
            cluster.tls_sans.push(name);
        }
    }

    require_agreement(&stated, cluster)?;
    machine.config.validate()
}

fn require_agreement(stated: &Cluster, adopted: &Cluster) -> Result<()> {
    let [stated, adopted, default] = [stated, adopted, &Cluster::default()].map(|cluster| json!(cluster));
    for key in ["podCIDR", "serviceCIDR", "secondaryPodCIDR", "secondaryServiceCIDR", "domain"] {
        let agrees = stated[key] == default[key] || stated[key] == adopted[key];
        anyhow::ensure!(agrees, "cluster.{key} is given as {}, but the old cluster has {}", stated[key], adopted[key]);
    }
    Ok(())
}

fn ranges(pod: &StaticPod, flag: &'static str) -> Result<(IpNet, Option<IpNet>), InputError> {
    let parsed: Vec<_> = pod.value(flag).unwrap_or_default().split(',').map(|range| range.trim().parse()).collect();
    match parsed[..] {
        [Ok(first)] => Ok((first, None)),
        [Ok(first), Ok(second)] => Ok((first, Some(second))),
        _ => Err(InputError::Flag(pod.component.name(), flag)),
    }
}

/// Turns off what a master does by default, and the old cluster did not.
pub fn keep_behaviour(source: &Source, machine: &mut Machine) -> Result<()> {
    let lists = &mut machine.config.args;
    if source.api_server.value("kubelet-certificate-authority").is_none() {
        add_unless_given(&mut lists.apiserver, KUBELET_INSECURE_FLAG);
    }
    if !args::is_on(&source.controllers.args, "allocate-node-cidrs") {
        add_unless_given(&mut lists.controllers, "allocate-node-cidrs=false");
    }
    add_unless_given(&mut lists.controllers, "local-volumes=false");
    for arg in OTHER_NETWORK {
        add_unless_given(&mut lists.node, arg);
    }

    keep_secrets_readable(machine)
}

fn add_unless_given(list: &mut Vec<String>, arg: &str) {
    if args::value(list, args::split(arg).0).is_none() {
        list.push(arg.to_owned());
    }
}

/// Secrets that were not encrypted stay so: the old API servers do not have the keyring's key.
fn keep_secrets_readable(machine: &mut Machine) -> Result<()> {
    let mut config = match encryption::own_config(machine) {
        Some(path) => read_document(path)?,
        None => json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": []}),
    };
    if covers_secrets(&config) {
        return Ok(());
    }

    if let Some(Value::Array(resources)) = config.get_mut("resources") {
        resources.push(json!({"resources": ["secrets"], "providers": [{"identity": {}}]}));
    }
    let path = machine.kubeadm_dir().join("unencrypted-secrets.json");
    files::create_dir(&machine.kubeadm_dir(), 0o700)?;
    files::write_json(&path, &config)?;

    let list = &mut machine.config.args.apiserver;
    list.retain(|arg| args::split(arg).0 != ENCRYPTION_FLAG);
    list.push(format!("{ENCRYPTION_FLAG}={}", path.display()));
    Ok(())
}
