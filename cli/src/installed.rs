//! `xebec run`: the master or the node of a machine that `xebec init` or `xebec join` has set up.

use std::{env, net::Ipv4Addr, os::unix::process::CommandExt as _, path::Path, process};

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use tokio_util::sync::CancellationToken;
use xebec_installer::{
    commands::Location,
    machine::{
        Machine, NODE_BALANCER_PORT_BESIDE_MASTER,
        config::{CloudProvider, Config},
        config_trial::{before_master_start, fall_back},
    },
    maintenance::{End, Maintenance},
    wait_for_node_upgrade,
};
use xebec_installer_core::args::{self, ENCRYPTION_FLAG};

use crate::master::{
    self,
    overrides::{Overrides, set_unless_overridden},
};
use crate::shared_flags;

/// Flags of `xebec run`.
#[derive(Args)]
pub struct Flags {
    /// The service to run
    #[arg(value_enum)]
    service: Service,
    #[command(flatten)]
    pub location: Location,
}

#[derive(Clone, Copy, ValueEnum)]
enum Service {
    Master,
    /// For `xebec config check`, whose crate does not know the components.
    #[value(hide = true)]
    MasterCheck,
    Node,
}

pub async fn run(flags: Flags, stop: CancellationToken) -> Result<()> {
    let dir = &flags.location.config_dir;
    match flags.service {
        Service::Master => {
            before_master_start(dir)?;
            match run_master(dir, stop.clone()).await {
                Err(error) if !stop.is_cancelled() && fall_back(dir, &format!("{error:#}"))? => restart(),
                result => result,
            }
        }
        Service::MasterCheck => {
            let machine = load(dir)?;
            // The operator's own file: the one that is merged from it may be out of date.
            let own = args::value(&machine.config.args.apiserver, ENCRYPTION_FLAG);
            master::check(&master_flags(&machine, &own.map_or_else(|| machine.encryption_config(), Into::into))?)
        }
        Service::Node => run_node(&load(dir)?, stop).await,
    }
}

fn load(dir: &Path) -> Result<Machine> {
    let machine = Machine::load(dir)?;
    machine.check_settings()?;
    Ok(machine)
}

/// Checks the configuration file's `args` against each component's flags.
pub fn check_args(config: &Config) -> Result<()> {
    fn check<F: Args>(component: &'static str, args: &[String]) -> Result<()> {
        let parsed = Overrides::new::<F>(component, args).and_then(|overrides| overrides.over_defaults::<F>());
        parsed.map(drop).with_context(|| format!("args.{component} in config.yaml"))
    }

    for range in &config.cluster.load_balancer_addresses {
        check::<shared_flags::CloudController>("cloud-controller", &[format!("load-balancer-addresses={range}")])
            .context("cluster.loadBalancerAddresses in config.yaml")?;
    }

    check::<xebec_store::Flags>("store", &config.args.store)?;
    check::<shared_flags::Apiserver>("apiserver", &config.args.apiserver)?;
    check::<shared_flags::Scheduler>("scheduler", &config.args.scheduler)?;
    check::<shared_flags::Controllers>("controllers", &config.args.controllers)?;
    for arg in &config.args.controllers {
        if let ("controllers", list) = args::split(arg) {
            let entries: Vec<_> = list.split(',').map(str::to_owned).collect();
            xebec_controllers::check_selection(&entries).context("args.controllers in config.yaml")?;
        }
    }
    check::<shared_flags::CloudController>("cloud-controller", &config.args.cloud_controller)?;
    check::<shared_flags::Node>("node", &config.args.node)
}

async fn run_master(dir: &Path, stop: CancellationToken) -> Result<()> {
    let machine = &load(dir)?;
    machine.check_address()?;
    let maintenance = Maintenance::prepare(machine)?;

    let flags = master_flags(machine, &machine.encryption_config())?;
    let components_stop = CancellationToken::new();
    let maintenance_stop = stop.child_token();
    let components = async {
        let _guard = maintenance_stop.drop_guard_ref();
        master::run(flags, components_stop.clone()).await
    };
    // Maintenance ends first: it needs the API server to give up the virtual IP.
    let maintained = async {
        let _guard = components_stop.drop_guard_ref();
        maintenance.run(&maintenance_stop).await
    };

    let (result, end) = tokio::join!(components, maintained);
    result?;

    if end? == End::Restart && !stop.is_cancelled() {
        return restart();
    }
    Ok(())
}

async fn run_node(machine: &Machine, stop: CancellationToken) -> Result<()> {
    let flags = node_flags(machine)?;
    // A node must start on a full disk.
    if let Err(error) = machine.record_cluster_id(&flags.data_dir) {
        tracing::warn!(error = format!("{error:#}"), "failed to record the cluster's ID");
    }

    let upgrade = wait_for_node_upgrade(machine, flags.balancer_listen);
    let agent_stop = stop.child_token();
    let mut agent = Box::pin(xebec_node::run(flags, agent_stop.clone()));

    tokio::select! {
        result = &mut agent => return Ok(result?),
        () = upgrade => agent_stop.cancel(),
    }
    agent.await?;
    if stop.is_cancelled() { Ok(()) } else { restart() }
}

/// By the name that it was started with: after a package upgrade, the running file is deleted.
fn restart() -> Result<()> {
    let mut args = env::args_os();
    let program = args.next().context("this program has no name")?;
    Err(process::Command::new(program).args(args).exec()).context("failed to restart")
}

fn master_flags(machine: &Machine, encryption_config: &Path) -> Result<master::Flags> {
    let member = machine.installation.master.as_ref().context("this machine is not a master")?;
    let Config { cluster, args, .. } = machine.config.clone();

    let mut flags = master::Flags::with_defaults(machine.installation.address)?;
    flags.name.clone_from(&machine.installation.name);
    flags.cert_dir = machine.cert_dir();
    flags.data_dir = machine.master_dir();
    flags.initial_cluster.clone_from(&member.initial_cluster);
    flags.initial_cluster_state = if member.joined { "existing" } else { "new" }.into();
    flags.initial_cluster_token.clone_from(&member.cluster_token);

    flags.cluster_cidr = cluster.pod_cidr;
    flags.service_cluster_ip_range = cluster.service_cidr;

    flags.store_arg = args.store;
    flags.apiserver_arg = args.apiserver;
    flags.scheduler_arg = args.scheduler;
    flags.controllers_arg = args.controllers;
    if member.force_new_cluster {
        flags.store_arg.push("force-new-cluster".to_owned());
    }

    flags.secondary.cluster_cidr = cluster.secondary_pod_cidr;
    flags.secondary.service_cluster_ip_range = cluster.secondary_service_cidr;

    flags.apiserver_arg.retain(|arg| args::split(arg).0 != ENCRYPTION_FLAG);
    add_unless_given(&mut flags.apiserver_arg, ENCRYPTION_FLAG, encryption_config.display());
    if machine.virtual_ip().is_some_and(|address| address.is_ipv6()) {
        add_unless_given(&mut flags.apiserver_arg, "bind-address", "::");
    }
    if let Some((flag, version)) = machine.first_version_flag() {
        add_unless_given(&mut flags.apiserver_arg, flag, version);
    }

    add_unless_given(&mut flags.controllers_arg, "cluster-dns", cluster.dns_service_ip()?);
    add_unless_given(&mut flags.controllers_arg, "local-volumes", true);

    flags.cloud_controller_arg = args.cloud_controller;
    match cluster.cloud_provider {
        Some(CloudProvider::Metal) => {
            add_unless_given(&mut flags.cloud_controller_arg, "cloud-provider", "metal");
            add_unless_given(
                &mut flags.cloud_controller_arg,
                "load-balancer-addresses",
                cluster.load_balancer_addresses.join(","),
            );
        }
        Some(CloudProvider::Aws) => add_unless_given(&mut flags.cloud_controller_arg, "cloud-provider", "aws"),
        None if flags.cloud_controller_arg.is_empty() => {
            args::enable_node_load_balancer(&mut flags.controllers_arg, &args.node)
        }
        Some(CloudProvider::External) | None => {}
    }
    Ok(flags)
}

fn add_unless_given(args: &mut Vec<String>, flag: &str, value: impl std::fmt::Display) {
    if args::value(args, flag).is_none() {
        args.push(format!("{flag}={value}"));
    }
}

fn node_flags(machine: &Machine) -> Result<xebec_node::Flags> {
    let installation = &machine.installation;
    let cluster = &machine.config.cluster;
    let node = installation.node.clone().context("this machine is not a node")?;

    let overrides = Overrides::new::<shared_flags::Node>("node", &machine.config.args.node)?;
    let mut flags: xebec_node::Flags = overrides.over_defaults()?;
    set_unless_overridden!(flags, overrides, {
        servers: node.servers,
        token: Some(node.token),
        ca_cert_hash: Some(node.ca_hash),
        node_name: Some(installation.name.clone()),
        node_ip: Some(installation.address),
        data_dir: machine.node_dir(),
        cluster_dns: vec![cluster.dns_service_ip()?],
        cluster_domain: cluster.domain.clone(),
        cluster_cidr: cluster.pod_cidr,
        secondary.cluster_cidr: cluster.secondary_pod_cidr,
        cloud_provider: cluster.cloud_provider.filter(|provider| *provider != CloudProvider::Metal).map(|_| "external".to_owned()),
    });
    if installation.master.is_some() {
        set_unless_overridden!(flags, overrides, { balancer_listen: (Ipv4Addr::LOCALHOST, NODE_BALANCER_PORT_BESIDE_MASTER).into() });
    }
    Ok(flags)
}
