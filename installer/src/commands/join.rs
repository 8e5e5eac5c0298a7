//! `xebec join`: finding and verifying the cluster, for either role.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use jiff::Timestamp;
use serde_json::json;
use xebec_client::{ConnectOptions, Connection};

use super::{
    CheckArgs,
    install::MachineFlags,
    join_master, join_node,
    node_flags::NodeFlags,
    output::PlanFlags,
    token::{JoinRole, JoinToken},
};
use crate::{
    endpoint::Endpoint,
    files,
    machine::{
        Installation, Machine,
        config::{Config, parse_duration},
        containerd, preflight,
    },
    wait::{transient, while_transient, within},
};

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Flags of `xebec join`.
#[derive(Args)]
pub struct Join {
    #[command(flatten)]
    machine: MachineFlags,
    #[command(flatten)]
    plan: PlanFlags,
    #[command(flatten)]
    node: NodeFlags,
    /// What this machine becomes
    #[arg(long, value_enum, default_value = "node")]
    role: JoinRole,
    /// The token that `xebec init` or `xebec token create --role ROLE` printed
    #[arg(env = "XEBEC_TOKEN", hide_env_values = true, required_unless_present = "token_file")]
    token: Option<String>,
    /// A file with the token, such as one of `xebec token prepare`
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Keep trying for so long, such as 30m, while the cluster does not exist, does not know the token yet or cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_wait)]
    wait: Duration,
}

/// The cluster to join.
pub(super) struct Target {
    pub token: JoinToken,
    /// The token's entry that responded, and the master behind it.
    pub endpoint: Endpoint,
    pub master: IpAddr,
    pub ca_pem: String,
}

fn parse_wait(text: &str) -> Result<Duration> {
    Ok(parse_duration(text)?.try_into()?)
}

pub(super) async fn run(flags: Join, check_args: CheckArgs) -> Result<()> {
    let token: JoinToken = match &flags.token_file {
        Some(path) => token_in(&files::read_text(path)?).parse()?,
        None => flags.token.as_deref().unwrap_or_default().parse()?,
    };
    let is_master = flags.role == JoinRole::Master;
    ensure!(is_master || !flags.machine.with_node, "--with-node needs --role master");
    flags.node.check(!is_master || flags.machine.with_node)?;

    let will_write = !flags.plan.dry_run && xebec_machine::preflight::is_root();
    let _lock = files::InstallLock::acquire(&flags.machine.location.config_dir, will_write)?;

    // Each attempt plans again from what it finds, as a command does after an interruption.
    let mut must_configure_runtime = !is_master || flags.machine.with_node;
    while_transient(flags.wait, async || {
        let installed = flags.machine.machine(routed_address(&token).await.map_err(transient)?)?;
        check_role(&installed.installation, flags.role)?;
        if std::mem::take(&mut must_configure_runtime) {
            containerd::configure(&installed, flags.plan.dry_run).await?;
        }
        Box::pin(attempt(&flags, token.clone(), installed, check_args)).await
    })
    .await
}

/// A file has the token alone, or the whole command that `xebec token create` prints.
fn token_in(text: &str) -> &str {
    text.split_whitespace().find(|word| word.contains('@')).unwrap_or(text)
}

fn check_role(found: &Installation, role: JoinRole) -> Result<()> {
    match (role, &found.master, &found.node) {
        (JoinRole::Node, Some(_), _) => bail!("this machine is a master; repeat its `init` or `join` with --with-node"),
        (JoinRole::Master, None, Some(_)) => bail!("this machine is a node; run `xebec reset` first"),
        _ => Ok(()),
    }
}

async fn attempt(flags: &Join, token: JoinToken, installed: Machine, check_args: CheckArgs) -> Result<()> {
    let is_master = flags.role == JoinRole::Master;
    let machine = flags.machine.readdressed(&installed);
    let roles = &installed.installation;

    let with_node = flags.machine.with_node || roles.node.is_some();
    check_args(&machine.config)?;
    if roles.master.is_some() {
        preflight::check(&machine, true, with_node).await?;
    } else {
        // All checks run again with the cluster's configuration.
        preflight::check_without_pod_network(&machine, is_master, with_node || !is_master).await?;
    }

    let (target, client) = connect(token, flags.role).await.map_err(transient)?;
    if is_master {
        let node = flags.node.clone();
        join_master::Joining { installed, machine, target, with_node, node, check_args, grant: None }
            .run(flags.plan)
            .await
    } else {
        join_node::run(machine, &target, client, &flags.node, flags.plan).await
    }
}

/// Finds a master that has the token's CA, and whose clock agrees with this machine's.
async fn connect(token: JoinToken, role: JoinRole) -> Result<(Target, kube::Client)> {
    let (endpoint, ca_pem) = discover(&token).await?;
    let master = within(time_limit(&endpoint), endpoint.master_behind(&ca_pem)).await;
    let master = master.with_context(|| format!("failed to verify {endpoint}; is it in cluster.tlsSANs?"))?;

    let options = ConnectOptions {
        servers: vec![endpoint.url()],
        tls: Some(xebec_pki::client_config_for_own_cluster(&ca_pem, Vec::new())?),
        token: (role == JoinRole::Node).then(|| token.bootstrap_token()),
        component: "join".into(),
        ..Default::default()
    };
    let client = Connection::open(options).await?.for_command().client()?;
    preflight::check_clock(preflight::server_time(&client).await?, Timestamp::now())?;

    Ok((Target { token, endpoint, master, ca_pem }, client))
}

/// An address of the cluster, preferably one to which this machine has a route.
async fn routed_address(token: &JoinToken) -> Result<Option<IpAddr>> {
    let addresses = token.masters.first().context("the token names no master")?.resolve().await?;

    // A load balancer on this machine tells nothing of the route to the masters.
    let remote = addresses.into_iter().filter(|address| !address.is_loopback());
    Ok(remote.min_by_key(|address| preflight::source_address(Some(*address)).is_err()))
}

/// The first of the token's entries that responds, and the CA that has the token's hash.
async fn discover(token: &JoinToken) -> Result<(Endpoint, String)> {
    let mut failures = Vec::new();
    for endpoint in &token.masters {
        let url = endpoint.url();
        let discovery = xebec_pki::discover_ca(&endpoint.host, endpoint.port, &token.ca_hash);
        match tokio::time::timeout(time_limit(endpoint), discovery).await {
            Ok(Ok(Some(ca_pem))) => return Ok((endpoint.clone(), ca_pem)),
            Ok(Ok(None)) => failures.push(format!("{url} has another CA than the token names")),
            Ok(Err(error)) => failures.push(format!("{url}: {error}")),
            Err(_) => failures.push(format!("{url}: timed out")),
        }
    }
    Err(anyhow!("failed to reach a master: {}", failures.join("; ")))
}

/// A name may have the addresses of dead masters first, each of which takes seconds to fail.
fn time_limit(endpoint: &Endpoint) -> Duration {
    if endpoint.host.parse::<IpAddr>().is_ok() { DISCOVERY_TIMEOUT } else { DISCOVERY_TIMEOUT * 4 }
}

/// The machine with the cluster's configuration, unless the operator has written a file, which must then agree with it.
pub(super) fn adopt_config(machine: &Machine, offered: Config, role: JoinRole) -> Result<Machine> {
    if Config::load(&machine.dir)?.is_none() {
        return Ok(machine.with_config(offered));
    }

    let compared = |mut file: Config| {
        if role == JoinRole::Node {
            file.cluster.virtual_ip = None;
        }
        // A node does not use these, and a master gets them with the shared configuration.
        file.cluster.tls_sans.clear();
        file.cluster.load_balancer_addresses.clear();
        file.cluster
    };
    if compared(machine.config.clone()) == compared(offered.clone()) {
        return Ok(machine.clone());
    }

    // A new machine's file may hold only its own settings.
    let is_new =
        machine.installation.node.is_none() && (role == JoinRole::Node || machine.installation.master.is_none());
    ensure!(
        is_new && !Config::states_cluster(&machine.dir)?,
        "{}/config.yaml differs from the cluster's; give it this line:\ncluster: {}",
        machine.dir.display(),
        json!(offered)["cluster"]
    );
    Ok(machine.with_config(Config { cluster: offered.cluster, ..machine.config.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_may_hold_the_printed_command() {
        for text in ["id.secret@m1/hash\r\n", "xebec join --role master id.secret@m1/hash\n"] {
            assert_eq!(token_in(text), "id.secret@m1/hash");
        }
    }
    use crate::testing;

    #[test]
    fn a_node_takes_the_clusters_section_only_if_its_file_has_none() {
        let (dir, machine) = testing::machine("args: {node: [max-pods=9]}");
        let offered = Config::parse("cluster: {serviceCIDR: 10.96.0.0/12}").unwrap();
        assert!(adopt_config(&machine, offered.clone(), JoinRole::Node).is_err());

        std::fs::write(dir.path().join("config.yaml"), "args: {node: [max-pods=9]}").unwrap();
        let adopted = adopt_config(&machine, offered.clone(), JoinRole::Node).unwrap().config;
        assert_eq!(adopted.cluster, offered.cluster);
        assert_eq!(adopted.args.node, ["max-pods=9"]);
    }
}
