//! `xebec init`.

use std::{net::IpAddr, path::PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use ipnet::IpNet;
use xebec_api::Release;
use xebec_installer_core::{
    args,
    plans::init::{self, Installed, Options, Step},
};

use super::{
    CheckArgs, from_kubeadm,
    install::{self, MachineFlags},
    join_node, kubernetes_version,
    node_flags::NodeFlags,
    output::{PlanFlags, carry_out},
    pod_network,
    prepared::Prepared,
    token::{self, JoinRole},
};
use crate::{
    endpoint::Endpoint,
    files, kubeadm,
    machine::{
        Machine,
        config::{CloudProvider, Config},
        containerd, interface,
        keys::Keys,
        kubernetes_version::INITIAL_FLAG,
        latency,
        named_files::NamedFiles,
        preflight,
    },
    manifests::ingress,
};

/// Flags of `xebec init`.
#[derive(Args)]
pub struct Init {
    #[command(flatten)]
    pub(super) machine: MachineFlags,
    #[command(flatten)]
    pub(super) plan: PlanFlags,
    #[command(flatten)]
    node: NodeFlags,
    /// The init.json of `xebec token prepare`: take its CA, and make its tokens valid instead of printing new ones
    #[arg(long, value_name = "FILE", conflicts_with_all = ["server", "from_kubeadm"])]
    prepared: Option<PathBuf>,
    /// A further DNS name or address for the API servers' certificates, such as a load balancer's. Repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_san: Vec<String>,
    /// DNS name or load balancer by which the printed tokens name the cluster; it is added to the certificates [default: this master's address]
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<Endpoint>,
    /// An unused address on the masters' subnet, which one live master holds for clients
    #[arg(long, value_name = "ADDRESS")]
    virtual_ip: Option<IpAddr>,
    /// CIDR range of pod addresses [default: 10.244.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pod_cidr: Option<IpNet>,
    /// CIDR range of Service ClusterIPs [default: 10.96.0.0/16]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<IpNet>,
    /// Unused addresses on the nodes' subnet for LoadBalancer Services: FIRST-LAST or a CIDR. Repeatable [default: the nodes' own addresses]
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    load_balancer_addresses: Vec<String>,
    /// Kubernetes version at which the cluster starts, from 1.35 to 1.37 [default: the newest]
    #[arg(long, value_name = "VERSION", conflicts_with = "from_kubeadm")]
    kubernetes_version: Option<Release>,
    /// Install Traefik as the default controller of Ingresses and Gateways, behind a LoadBalancer Service
    #[arg(long)]
    ingress: bool,
    /// Traefik's image
    #[arg(long, value_name = "IMAGE", requires = "ingress", default_value = ingress::IMAGE)]
    ingress_image: String,
    /// Take over a kubeadm cluster, from a master's /etc/kubernetes or a copy of it in DIR. Try --dry-run first
    #[arg(long, value_name = "DIR", requires = "etcd_snapshot", num_args = 0..=1)]
    #[arg(default_missing_value = kubeadm::source::DEFAULT_DIR)]
    from_kubeadm: Option<PathBuf>,
    /// The kubeadm cluster's data, from `etcdctl snapshot save` after its API servers have stopped
    #[arg(long, value_name = "FILE", requires = "from_kubeadm")]
    etcd_snapshot: Option<PathBuf>,
}

pub(super) async fn run(flags: Init, check_args: CheckArgs) -> Result<()> {
    flags.node.check(flags.machine.with_node)?;
    let will_write = !flags.plan.dry_run && xebec_machine::preflight::is_root();
    let _lock = files::InstallLock::acquire(&flags.machine.location.config_dir, will_write)?;
    if let Some(dir) = &flags.from_kubeadm
        && let Some(snapshot) = &flags.etcd_snapshot
        && !from_kubeadm::resume(&flags, dir, snapshot).await?
    {
        return Box::pin(from_kubeadm::run(&flags, dir, snapshot, check_args)).await;
    }

    let found = flags.machine.machine(None)?;
    let installed = match (&found.installation.master, &found.installation.node) {
        (None, None) => Installed::Nothing,
        (Some(master), _) if !master.joined => Installed::FirstMaster,
        _ => Installed::Joined,
    };

    let mut machine = flags.machine.readdressed(&found.with_config(flags.config(&found)?));
    let address = machine.installation.address;
    ensure!(
        installed != Installed::FirstMaster || address == found.installation.address,
        "this master is installed at {}; to move the only master, run `xebec restore --from-this-master --address {address}`",
        found.installation.address
    );

    let with_node = flags.machine.with_node;
    let mut holder = None;
    if installed != Installed::Joined {
        check_args(&machine.config)?;
        NamedFiles::read(&machine).require_for_master(with_node)?;
        install::check_no_data(&machine)?;
        if let Some(prepared) = flags.prepared()? {
            prepared.require_no_other_ca(&machine)?;
        }
        if with_node {
            containerd::configure(&machine, flags.plan.dry_run).await?;
        }
        preflight::check(&machine, true, with_node).await?;
        holder = interface::find_holder(machine.virtual_ip()).await?;
    }

    let mut plan = init::plan(installed, holder, flags.options())?;
    if installed == Installed::Nothing
        && let Some(prepared) = flags.prepared()?
    {
        let server = prepared.server()?;
        plan.require(init::require_no_cluster(&server.to_string(), &server.api_servers().await), flags.plan.force)?;
    }
    if let Some(release) = flags.kubernetes_version
        && installed == Installed::FirstMaster
        && machine.check_ready().await.is_ok()
    {
        kubernetes_version::require(&machine, release).await?;
    }
    if installed == Installed::Nothing && !flags.plan.dry_run {
        latency::report(&machine, None).await;
    }
    carry_out(plan, flags.plan.dry_run, async |step| flags.perform(&mut machine, step).await).await
}

impl Init {
    fn prepared(&self) -> Result<Option<Prepared>> {
        self.prepared.as_deref().map(Prepared::read).transpose()
    }

    pub(super) fn options(&self) -> Options {
        Options { with_node: self.machine.with_node, ingress: self.ingress, force: self.plan.force }
    }

    pub(super) async fn perform(&self, machine: &mut Machine, step: Step) -> Result<()> {
        match step {
            Step::CreateKeys => {
                if let Some(prepared) = self.prepared()? {
                    prepared.write_ca(machine)?;
                }
                Keys::create_for_new_cluster(machine).map(drop)
            }
            Step::WriteInstallation => {
                self.node.apply(machine)?;
                machine.installation.master = Some(install::first_member(machine)?);
                machine.save()
            }
            Step::WriteIngress => ingress::manifests(&self.ingress_image).install(machine),
            Step::StartMaster => {
                self.start_master(machine).await?;
                pod_network::choose_for_new_cluster(machine).await
            }
            Step::StartNode => {
                self.node.apply(machine)?;
                join_node::beside_master(machine).await
            }
            Step::CreateTokens => match self.prepared()? {
                Some(prepared) => prepared.register_tokens(machine).await,
                None => print_join_commands(machine, self.server.as_ref()).await,
            },
        }
    }

    async fn start_master(&self, machine: &mut Machine) -> Result<()> {
        let Some(release) = self.kubernetes_version else { return install::start_master(machine).await };

        machine.set_first_version(INITIAL_FLAG, release);
        machine.save_installation()?;
        install::start_master(machine).await?;

        // The store may have a version from an earlier run.
        kubernetes_version::require(machine, release).await
    }

    /// The machine's configuration with the flags applied.
    pub(super) fn config(&self, machine: &Machine) -> Result<Config> {
        let mut file = machine.config.clone();
        file.cluster.virtual_ip = self.virtual_ip.or(file.cluster.virtual_ip);

        // Every certificate names its master's address and the virtual IP anyway.
        let is_certified =
            |address| address == machine.installation.address || Some(address) == file.cluster.virtual_ip;
        let prepared = self.prepared()?.map(|prepared| prepared.server()).transpose()?;
        let server = prepared.filter(|server| !server.host.parse().is_ok_and(is_certified)).or(self.server.clone());

        let cluster = &mut file.cluster;
        let names = self.tls_san.iter().chain(server.as_ref().map(|server| &server.host));
        for name in names.map(|name| name.trim().to_ascii_lowercase()) {
            if !cluster.tls_sans.contains(&name) {
                cluster.tls_sans.push(name);
            }
        }
        cluster.pod_cidr = self.pod_cidr.unwrap_or(cluster.pod_cidr);
        cluster.service_cidr = self.service_cidr.unwrap_or(cluster.service_cidr);
        if !self.load_balancer_addresses.is_empty() {
            cluster.cloud_provider = Some(CloudProvider::Metal);
            cluster.load_balancer_addresses.clone_from(&self.load_balancer_addresses);
        }

        if let Some(release) = self.kubernetes_version
            && let Some(stated) = args::value(&file.args.apiserver, INITIAL_FLAG)
        {
            ensure!(
                stated.parse::<Release>() == Ok(release),
                "--kubernetes-version differs from {INITIAL_FLAG} in config.yaml"
            );
        }

        let is_consistent = Config::load(&machine.dir)?.is_none_or(|written| written == file);
        ensure!(
            is_consistent,
            "the flags differ from {}/config.yaml; set them in that file instead, and the server's name in cluster.tlsSANs",
            machine.dir.display()
        );
        file.validate()?;
        Ok(file)
    }
}

async fn print_join_commands(machine: &Machine, server: Option<&Endpoint>) -> Result<()> {
    outln!("export KUBECONFIG={}\n", machine.kubeconfig().display());
    outln!("# On each of two more masters; these tokens work once, within two hours:");
    for role in [JoinRole::Master, JoinRole::Master, JoinRole::Node] {
        if role == JoinRole::Node {
            outln!("# On any number of nodes, within a day:");
        }
        outln!("{}", token::create_for(machine, role, role.default_ttl_hours(), server).await?.command(role));
    }
    Ok(())
}
