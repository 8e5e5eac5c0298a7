//! `xebec join`: finding and verifying the cluster, for either role.

use std::{net::IpAddr, time::Duration};

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use jiff::Timestamp;
use serde_json::json;
use xebec_client::{ConnectOptions, Connection};

use super::{
    CheckArgs,
    install::MachineFlags,
    join_master, join_node,
    output::PlanFlags,
    token::{JoinRole, JoinToken},
};
use crate::{
    files,
    machine::{API_PORT, Machine, config_file::ConfigFile, preflight, url},
};

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Flags of `xebec join`.
#[derive(Args)]
pub struct Join {
    #[command(flatten)]
    machine: MachineFlags,
    #[command(flatten)]
    plan: PlanFlags,
    /// What this machine becomes
    #[arg(long, value_enum, default_value = "node")]
    role: JoinRole,
    /// The token that `xebec init` or `xebec token create --role ROLE` printed
    #[arg(env = "XEBEC_TOKEN", hide_env_values = true)]
    token: String,
}

/// The cluster to join.
pub(super) struct Target {
    pub token: JoinToken,
    /// The master that responded.
    pub master: IpAddr,
    pub ca_pem: String,
}

pub(super) async fn run(flags: Join, check_args: CheckArgs) -> Result<()> {
    let token: JoinToken = flags.token.parse()?;
    let is_master = flags.role == JoinRole::Master;
    ensure!(is_master || !flags.machine.with_node, "--with-node needs --role master");

    let _lock = files::lock(&flags.machine.location.config_dir)?;
    let installed = flags.machine.machine(token.masters.first().copied())?;
    let machine = flags.machine.readdressed(&installed);
    let roles = &installed.installation;
    ensure!(
        is_master || roles.master.is_none(),
        "this machine is a master; repeat its `init` or `join` with --with-node"
    );
    ensure!(
        !is_master || roles.master.is_some() || roles.node.is_none(),
        "this machine is a node; run `xebec reset` first"
    );

    let with_node = flags.machine.with_node || roles.node.is_some();
    check_args(&machine.config)?;
    preflight::check(&machine, is_master, with_node || !is_master).await?;

    let (master, ca_pem) = discover(&token).await?;
    let options = ConnectOptions {
        servers: vec![url(master, API_PORT)],
        tls: Some(xebec_pki::client_config_from_pem(&ca_pem, Vec::new())?),
        token: (!is_master).then(|| token.bootstrap_token()),
        component: "join".into(),
        ..Default::default()
    };
    let client = Connection::open(options).await?.client()?;
    preflight::check_clock(preflight::server_time(&client).await?, Timestamp::now())?;

    let target = Target { token, master, ca_pem };
    if is_master {
        join_master::Joining { installed, machine, target, with_node, check_args, grant: None }.run(flags.plan).await
    } else {
        join_node::run(machine, &target, client, flags.plan).await
    }
}

/// The first master that responds, and the CA that has the token's hash.
async fn discover(token: &JoinToken) -> Result<(IpAddr, String)> {
    let mut failures = Vec::new();
    for master in &token.masters {
        let host = master.to_string();
        match tokio::time::timeout(DISCOVERY_TIMEOUT, xebec_pki::discover_ca(&host, API_PORT, &token.ca_hash)).await {
            Ok(Ok(Some(ca_pem))) => return Ok((*master, ca_pem)),
            Ok(Ok(None)) => failures.push(format!("{master} has another CA than the token names")),
            Ok(Err(error)) => failures.push(format!("{master}: {error}")),
            Err(_) => failures.push(format!("{master}: timed out")),
        }
    }
    Err(anyhow!("failed to reach a master on port {API_PORT}: {}", failures.join("; ")))
}

/// The machine with the cluster's configuration, unless the operator has written a file, which must then agree with it.
pub(super) fn adopt_config(machine: &Machine, offered: ConfigFile, role: JoinRole) -> Result<Machine> {
    if ConfigFile::load(&machine.dir)?.is_none() {
        return Ok(machine.with_config(offered));
    }

    let compared = |mut file: ConfigFile| {
        if role == JoinRole::Node {
            file.set_virtual_ip(None);
            file.config.cluster.tls_sans.clear();
            file.config.cluster.load_balancer_addresses.clear();
        }
        (file.virtual_ip(), file.config.cluster)
    };
    ensure!(
        compared(machine.config_file()) == compared(offered.clone()),
        "{}/config.yaml differs from the cluster's; give it this line:\ncluster: {}",
        machine.dir.display(),
        json!(offered)["cluster"]
    );
    Ok(machine.clone())
}
