//! One round of all probes. After the store's members have been asked, they run side by side and share one deadline, so that a host
//! that hangs costs its time once.
//!
//! What could not be checked is said, since silence would promise health.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use anyhow::Result;
use futures::future::{join_all, select_ok};
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;
use xebec_installer_core::{
    advice::{self, Observation},
    args::{self, KUBELET_INSECURE_FLAG},
    health::{
        Check, Finding, Health, Record, network,
        recovery_point::{self, Records, RecoveryPoint},
        servers::{self, Server, Servers},
        space::{self, NamespaceUsage},
    },
    report::Report,
    survey::{Member, Survey},
};
use xebec_machine::supervision;

use super::{
    aging,
    api_server::ApiServer,
    configuration,
    control_plane::{ControlPlane, check_reconciling},
    extensions::Extensions,
    masters::{self, ReadyServer},
    nodes, workloads,
};
use crate::{
    Role,
    error_text::one_line,
    machine::{
        Machine,
        keys::Keys,
        records::{HEALTH_KEY, MASTERS_PREFIX, RECOVERY_POINTS_PREFIX},
        service::Service,
        store_client::StoreClient,
        survey,
    },
    maintenance::report,
    wait::{Deadline, retry, within},
};

/// As long as a client waits for a write. The probes get less, down to the minimum, for a round to end within `ROUND_MAX`.
const PROBES_MAX: Duration = Duration::from_secs(10);
const PROBES_MIN: Duration = Duration::from_secs(4);
const ROUND_MAX: Duration = Duration::from_secs(14);
/// Time in which the virtual IP moves, or a new leader of the control loops begins. A probe that fails is repeated for so long.
const FAILOVER_MAX: Duration = Duration::from_secs(3);
/// Time for which the nearest API server is waited for before the others are asked too.
const HEAD_START: Duration = Duration::from_secs(1);

const NODE_CHECKS: &[Check] =
    &[Check::Nodes, Check::PodNetwork, Check::ServiceRules, Check::NetworkPolicies, Check::Dns];
const OBJECT_CHECKS: &[Check] = &[Check::ControlLoops, Check::Scheduling, Check::Namespaces];
const EXTENSION_CHECKS: &[Check] = &[Check::Webhooks, Check::AggregatedApis];
const SELF_CHECKS: &[Check] = &[
    Check::WatchCaches,
    Check::StoredObjects,
    Check::NodeCertificates,
    Check::ControlLoopAccess,
    Check::Kubelets,
    Check::Space,
    Check::Journal,
];
/// What needs neither a quorum nor an API server, at least for this master.
const LOCAL_CHECKS: &[Check] = &[Check::Masters];
/// What needs a quorum, but no API server.
const STORE_CHECKS: &[Check] = &[
    Check::StoreWrites,
    Check::VirtualIp,
    Check::Certificates,
    Check::Backups,
    Check::Configuration,
    Check::Redundancy,
];

pub struct Evidence {
    pub survey: Survey,
    pub seen: Observation,
    /// By election.
    pub leaders: BTreeMap<String, String>,
    pub largest_namespaces: Vec<NamespaceUsage>,
    pub recovery_points: Vec<RecoveryPoint>,
    witnesses: advice::Witnesses,
    /// Beside those that follow from `survey` and `seen`.
    findings: Vec<Finding>,
    unchecked: BTreeSet<Check>,
    /// What the masters have last found.
    record: Option<Record>,
}

/// The reads that one API server does for the whole cluster.
struct ClusterReads {
    control_plane: Result<ControlPlane>,
    reconciling: Result<()>,
    unattended: Result<Vec<Finding>>,
    nodes: Result<nodes::Nodes>,
    extensions: Result<Extensions>,
    denied: Result<workloads::Admission>,
    unstarted: Result<Vec<Finding>>,
}

/// The list as it is now.
pub async fn examine(machine: &Machine) -> Health {
    let health = Box::pin(Evidence::gather(machine)).await.health();
    Health { taken: Some(Timestamp::now()), ..health }
}

impl Evidence {
    pub async fn gather(machine: &Machine) -> Self {
        let started = Instant::now();
        let survey = survey::running(machine).await;
        let deadline = Deadline::after(ROUND_MAX.saturating_sub(started.elapsed()).clamp(PROBES_MIN, PROBES_MAX));

        let seen = Observation {
            name: machine.installation.name.clone(),
            log: Service::new(machine, Role::Master).log(),
            has_unverified_kubelets: args::is_on(&machine.config.args.apiserver, KUBELET_INSECURE_FLAG),
            is_rotating: Keys::load(machine).is_ok_and(|keys| keys.shared.rotation.is_some()),
            is_restoring: machine.staged_restore_dir().exists(),
            backup_interval: if machine.is_test_copy() { SignedDuration::ZERO } else { machine.config.backup.interval },
            now: Timestamp::now(),
            ..Observation::default()
        };
        let mut evidence = Self {
            survey,
            seen,
            leaders: BTreeMap::new(),
            largest_namespaces: Vec::new(),
            recovery_points: Vec::new(),
            witnesses: advice::Witnesses::new(),
            findings: Vec::new(),
            unchecked: BTreeSet::new(),
            record: None,
        };
        Box::pin(evidence.probe(machine, deadline)).await;

        evidence.findings.extend(aging::of_authorities(machine, evidence.seen.now));
        let restarting = supervision::read(&machine.master_dir());
        if !restarting.is_empty() {
            evidence.own_report().restarting_children = report::children(restarting);
        }
        if machine.is_test_copy() {
            let message =
                format!("This cluster was restored with --without-virtual-ip: {}.", machine.test_copy_notice());
            evidence.findings.push(Finding::warning(Check::Backups, message));
        }
        evidence
    }

    /// It exists without a quorum too, to be completed from this master's files.
    pub fn own_report(&mut self) -> &mut Report {
        self.seen.reports.entry(self.seen.name.clone()).or_default()
    }

    pub fn health(&self) -> Health {
        let findings = [advice::findings(&self.survey, &self.seen, &self.witnesses), self.findings.clone()].concat();
        let mut health = Health::new(findings, self.unchecked.clone());
        if let Some(record) = &self.record {
            record.date(&mut health, self.seen.now);
        }
        health
    }

    async fn probe(&mut self, machine: &Machine, deadline: Deadline) {
        let survey = &self.survey.clone();
        let mut healthy: Vec<_> = survey.members().iter().filter(|member| survey.is_healthy(member)).collect();
        healthy.sort_by_key(|member| member.address != survey.address);
        let Some(nearest) = healthy.first().map(|member| member.address) else {
            return self.check_only(LOCAL_CHECKS);
        };

        let (stored, writes, servers, cluster, virtual_ip, former_masters, configuration, old_archives, witnesses) = tokio::join!(
            deadline.limit(read_store(machine, nearest)),
            join_all(healthy.iter().map(|member| deadline.limit(masters::write(machine, member.address)))),
            join_all(healthy.iter().map(|member| masters::probe_api_server(machine, member.address, deadline))),
            Box::pin(read_cluster(machine, &healthy, deadline)),
            deadline.limit(retry(FAILOVER_MAX, async || masters::probe_virtual_ip(machine, survey).await)),
            deadline.limit(masters::running_former_masters(machine, survey, nearest)),
            deadline.limit(configuration::findings(machine)),
            deadline.limit(aging::of_old_archives(machine, survey.members())),
            masters::witnesses(machine, survey, &healthy, deadline),
        );
        self.witnesses = witnesses;

        if let Some((reports, record, copies)) =
            self.read("The masters' reports", &[Check::Certificates, Check::Backups], stored)
        {
            let copies = recovery_point::of_running_masters(copies, survey, &reports);
            self.recovery_points = recovery_point::points(&copies, self.seen.now);
            self.findings.extend(recovery_point::findings(&copies, self.seen.now));
            self.seen.reports = reports;
            self.record = record;
        }
        self.seen.virtual_ip_error = virtual_ip.err().as_ref().map(one_line);
        self.seen.former_masters = former_masters.unwrap_or_default();
        // This master's store is reported if it cannot be read.
        self.findings.extend(configuration.unwrap_or_default());
        self.findings.extend(old_archives.unwrap_or_default());
        self.add_writes(&healthy, writes);

        let servers = self.add_servers(&healthy, servers);
        if servers.is_empty() {
            self.check_only(&[LOCAL_CHECKS, STORE_CHECKS].concat());
        } else if let Some(cluster) = self.read("The cluster's objects", &cluster_checks(), cluster) {
            self.add_cluster(cluster, &servers);
        }
    }

    /// The masters' own findings say why the others cannot be made.
    fn check_only(&mut self, possible: &[Check]) {
        self.unchecked.extend(Check::ALL.into_iter().filter(|check| !possible.contains(check)));
    }

    /// What was read for `checks`, or else a warning.
    fn read<T>(&mut self, what: &str, checks: &[Check], result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            self.unchecked.extend(checks);
            self.findings.push(Finding::warning(checks[0], format!("{what} were not checked ({}).", one_line(error))));
        }
        result.ok()
    }

    fn add_writes(&mut self, members: &[&Member], writes: Vec<Result<()>>) {
        let failed = members.iter().zip(writes).filter_map(|(member, write)| Some((member.label(), write.err()?)));
        let errors: BTreeMap<_, _> = failed.map(|(name, error)| (name, one_line(&error))).collect();

        if errors.len() == members.len() {
            self.seen.write_error = errors.get(&members[0].label()).cloned();
        } else {
            self.findings.extend(servers::of_writes(&errors));
        }
    }

    /// Returns the evidence of those that are ready.
    fn add_servers(&mut self, members: &[&Member], probed: Vec<Result<ReadyServer>>) -> Servers {
        let mut ready = Servers::new();
        for (member, server) in members.iter().zip(probed) {
            match server {
                Ok(server) => ready.extend([(member.label(), self.add_server(&member.label(), server))]),
                Err(error) => self.seen.api_errors.extend([(member.label(), one_line(&error))]),
            }
        }

        self.findings.extend(servers::findings(&ready, self.seen.now));
        self.largest_namespaces = space::largest(&ready);
        ready
    }

    fn add_server(&mut self, name: &str, probed: ReadyServer) -> Server {
        self.seen.clock_skews.insert(name.to_owned(), probed.clock_skew);

        let caches = format!("The caches and stored objects of {name}");
        let mut self_check = self.read(&caches, SELF_CHECKS, probed.self_check).unwrap_or_default();
        // The list reads all Secrets, also in a release without a self-check.
        if let Err(error) = probed.secrets {
            self.seen.secrets_error = Some(format!("on {name}: {}", one_line(&error)));
            self_check.unreadable.remove("secrets");
        }

        let refused_node =
            self.read(&format!("The nodes' permissions on {name}"), &[Check::NodeAccess], probed.refused_node);
        let rejects_token = self.read(&format!("Tokens on {name}"), &[Check::Tokens], probed.rejects_token);
        Server {
            self_check,
            refused_node: refused_node.flatten(),
            rejects_token: rejects_token.unwrap_or_default(),
            kubernetes: probed.kubernetes,
        }
    }

    fn add_cluster(&mut self, reads: ClusterReads, servers: &Servers) {
        let control_plane = reads.control_plane.unwrap_or_default();
        self.findings.extend(control_plane.slowness());
        self.leaders = control_plane.leaders;

        // Without a leader, objects wait as a matter of course.
        let of_loops = match reads.reconciling {
            Ok(()) => self.read("New objects", OBJECT_CHECKS, reads.unattended),
            Err(error) => {
                self.unchecked.extend([Check::Scheduling, Check::Namespaces]);
                let message = format!("Nothing reconciles ({}): read the masters' logs.", one_line(&error));
                Some(vec![Finding::failure(Check::ControlLoops, message)])
            }
        };
        let masters = self.survey.members().iter().map(|member| (member.address, member.label()));
        let serving = masters.filter(|(_, name)| servers.contains_key(name)).collect();
        let nodes = self.read("The nodes", NODE_CHECKS, reads.nodes);
        let of_nodes = nodes.map(|nodes| [network::of_api_servers(&nodes.agents, &serving), nodes.findings].concat());
        let extensions = self.read("Webhooks and aggregated APIs", EXTENSION_CHECKS, reads.extensions);
        let of_extensions = extensions.map(|extensions| extensions.findings(servers));
        let of_denials =
            self.read("Quotas", &[Check::Quotas], reads.denied).map(|admission| admission.findings(servers));
        let of_starts = self.read("The pods that start", &[Check::PodStarts], reads.unstarted);

        self.findings
            .extend([of_loops, of_nodes, of_extensions, of_denials, of_starts].into_iter().flatten().flatten());
    }
}

fn cluster_checks() -> Vec<Check> {
    [OBJECT_CHECKS, &[Check::Quotas, Check::PodStarts], NODE_CHECKS, EXTENSION_CHECKS].concat()
}

async fn read_store(machine: &Machine, address: IpAddr) -> Result<(BTreeMap<String, Report>, Option<Record>, Records)> {
    let store = StoreClient::at(machine, address)?;
    let (reports, record, copies) =
        tokio::join!(store.list(MASTERS_PREFIX), store.get_json(HEALTH_KEY), store.list(RECOVERY_POINTS_PREFIX));

    // The record only dates the findings, and that of a later release may have checks that this one does not know.
    Ok((reports?, record.ok().flatten(), copies?))
}

/// `members` has the nearest first, and is not empty.
async fn read_cluster(machine: &Machine, members: &[&Member], deadline: Deadline) -> Result<ClusterReads> {
    let if_ready = async |(index, member): (usize, &&Member)| {
        tokio::time::sleep(if index == 0 { Duration::ZERO } else { HEAD_START }).await;
        machine.get(member.address, "/readyz").await.map(|_| member.address)
    };
    let attempts = members.iter().enumerate().map(|member| Box::pin(if_ready(member)));
    let address = deadline.limit(select_ok(attempts)).await?.0;

    let server = &ApiServer::at(machine, address).await?;
    let reconciles = async || check_reconciling_at(machine, address, members).await;
    let (control_plane, reconciling, unattended, nodes, extensions, denied, unstarted) = tokio::join!(
        deadline.limit(ControlPlane::read_settled(machine, address)),
        deadline.limit(retry(FAILOVER_MAX, reconciles)),
        deadline.limit(workloads::unattended(machine, server)),
        deadline.limit(nodes::read(&server.client)),
        deadline.limit(Extensions::read(server)),
        deadline.limit(workloads::Admission::read(server)),
        deadline.limit(workloads::unstarted(server)),
    );
    Ok(ClusterReads { control_plane, reconciling, unattended, nodes, extensions, denied, unstarted })
}

/// The `ready` server may have a wrong clock, so the word of any other counts too.
async fn check_reconciling_at(machine: &Machine, ready: IpAddr, members: &[&Member]) -> Result<()> {
    let Err(error) = check_reconciling(machine, &[ready]).await else { return Ok(()) };

    let others = members.iter().map(|member| member.address).filter(|address| *address != ready);
    let asked = others.map(async |address| within(FAILOVER_MAX, check_reconciling(machine, &[address])).await);
    if join_all(asked).await.iter().any(Result::is_ok) { Ok(()) } else { Err(error) }
}
