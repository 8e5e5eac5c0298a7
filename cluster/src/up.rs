//! Bringing a cluster up: the same steps the first time, after a crash and after a reboot.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, bail};
use xebec_installer::kubeconfig;
use xebec_machine::{entrance, preflight, shell};
use xebec_pki::ClusterAuthorities;

use crate::{
    Cluster, Host, State, Worker,
    admin::Admin,
    cleanup::with_cleanup,
    images, local_volumes, network, node_args,
    progress::{Progress, Step},
    spec::{ROUTED_WORKER, WORKERS_MAX},
};
use xebec_installer::Role;
use xebec_machine::process::{Launch, wait_for};

/// Time for a master to become ready; generous, for loaded machines.
const MASTERS_READY_LIMIT: Duration = Duration::from_secs(120);
/// Time for a node to become ready.
const NODE_READY_LIMIT: Duration = Duration::from_secs(180);

/// Starts or resumes the cluster, and returns when it is ready.
///
/// # Errors
/// A prerequisite is missing, or a step failed. After a failed first start, all processes are stopped again.
pub fn up(cluster: &Cluster) -> Result<()> {
    start_or_resume(cluster, &[])
}

/// As [`up`], with further flags for every master.
///
/// # Errors
/// As for [`up`].
pub fn start_or_resume(cluster: &Cluster, master_arguments: &[String]) -> Result<()> {
    let spec = &cluster.spec;
    check(cluster)?;
    let first_start = State::load(&spec.dir)?.is_none();
    let result = start(cluster, master_arguments);
    if result.is_err() && first_start && std::env::var_os("XEBEC_KEEP").is_none() {
        // A partly started new cluster is of no use.
        return with_cleanup(result, crate::down::stop(cluster));
    }
    result
}

fn check(cluster: &Cluster) -> Result<()> {
    let spec = &cluster.spec;
    if spec.has_hosts() {
        preflight::check_kernel()?;
    }
    if spec.has_containers() {
        preflight::check_none_missing(&preflight::missing_packages())?;
    }

    if cluster.balancer().pid().is_none() {
        preflight::check_port_free(spec.balancer())?;
    }
    for host in spec.masters().iter().filter(|host| host.network_namespace.is_none()) {
        if cluster.component(host).pid().is_none() {
            for port in host.ports {
                preflight::check_port_free((host.address, port).into())?;
            }
        }
    }
    Ok(())
}

fn start(cluster: &Cluster, master_arguments: &[String]) -> Result<()> {
    let spec = &cluster.spec;
    fs::create_dir_all(&spec.dir).with_context(|| format!("cannot create {}", spec.dir.display()))?;

    let mut progress = Progress::new(6);
    let authorities = progress.step("certificates and images", |_| prepare(cluster))?;

    let masters = spec.masters();
    progress.step("masters: hosts and processes", |_| {
        network::ensure_bridge(spec)?;
        for host in &masters {
            network::ensure_host(spec, host)?;
            let mut launch = cluster.master_launch(host);
            launch.argv.extend_from_slice(master_arguments);
            cluster.component(host).start(&launch)?;
        }
        start_balancer(cluster)
    })?;
    progress.step("masters: store elected, API servers ready", |step| {
        for host in &masters {
            wait_master_ready(cluster, host, step)?;
        }
        Ok(())
    })?;

    let entry = progress.step("bootstrap token for nodes", |_| {
        Ok(Worker { token: create_token(cluster)?, ca_hash: authorities.ca_hash()? })
    })?;

    let mut state = State::load(&spec.dir)?.unwrap_or_default();
    if state.workers.is_empty() {
        if local_volumes::are_enabled(spec) {
            local_volumes::create_class(cluster)?;
        }
        state.workers = (1..=spec.workers).collect();
    }
    state.save(&spec.dir)?;

    let workers: Vec<_> = state.workers.iter().map(|number| spec.worker(*number)).collect();
    progress.step("nodes: container runtimes and agents", |_| {
        for host in &workers {
            start_worker(cluster, host, &entry)?;
        }
        Ok(())
    })?;
    progress.step("nodes ready", |step| wait_nodes_ready(cluster, spec.nodes(workers.len()), &workers, step))
}

fn prepare(cluster: &Cluster) -> Result<ClusterAuthorities> {
    let spec = &cluster.spec;
    let authorities = ClusterAuthorities::load_or_create(&spec.dir.join("pki"))?;
    for host in spec.masters() {
        fs::create_dir_all(&host.dir)?;
        cluster.prepare_master(&authorities, &host)?;
    }

    if !cluster.kubeconfig().exists() {
        let admin = authorities.issue_client("kubernetes-admin", Some("system:masters"))?;
        let server = format!("https://{}", spec.balancer());
        kubeconfig::write(&cluster.kubeconfig(), &spec.name, &server, authorities.ca_pem(), &admin)?;
    }

    if spec.has_containers() {
        images::build(&spec.dir.join("images"))?;
    }
    Ok(authorities)
}

fn start_balancer(cluster: &Cluster) -> Result<()> {
    let spec = &cluster.spec;
    let backends: Vec<_> = spec.masters().iter().map(|host| host.api().to_string()).collect();
    let argv = vec![
        spec.binary.display().to_string(),
        "balancer".into(),
        format!("--listen={}", spec.balancer()),
        format!("--backends={}", backends.join(",")),
    ];
    cluster.balancer().start(&Launch { argv, network_namespace: None, env: vec![] }).map(drop)
}

fn start_worker(cluster: &Cluster, host: &Host, entry: &Worker) -> Result<()> {
    network::ensure_host(&cluster.spec, host)?;
    if cluster.spec.has_containers() { cluster.start_worker(host, entry) } else { cluster.start_hollow(host, entry) }
}

/// Starts a host again that was killed; a worker must have joined before.
///
/// # Errors
/// There is no such host, or it does not become ready.
pub fn start_host(cluster: &Cluster, host: &Host) -> Result<()> {
    network::ensure_host(&cluster.spec, host)?;
    match host.role {
        Role::Master => cluster.start_master(host).map(drop),
        Role::Worker => {
            let authorities = ClusterAuthorities::load_or_create(&cluster.spec.dir.join("pki"))?;
            // A node that has its certificate needs no token, and so no master.
            let has_joined = host.dir.join("data/pki/kubelet-client.crt").exists();
            let token = if has_joined { String::new() } else { create_token(cluster)? };
            let entry = Worker { token, ca_hash: authorities.ca_hash()? };
            start_worker(cluster, host, &entry)
        }
    }
}

/// Adds the next worker to a running cluster with a bootstrap token, and returns when it is ready.
///
/// # Errors
/// The cluster does not run, is full, or the node does not become ready (a wrong token, for one).
pub fn join(cluster: &Cluster, token: &str) -> Result<Host> {
    join_as(cluster, token, next_worker(cluster)?)
}

/// The number of the worker that [`join`] adds.
pub(crate) fn next_worker(cluster: &Cluster) -> Result<u8> {
    let workers = State::load(&cluster.spec.dir)?.unwrap_or_default().workers;
    let number = workers.into_iter().filter(|number| *number != ROUTED_WORKER).max().unwrap_or(0) + 1;
    if number > WORKERS_MAX {
        bail!("the address plan holds {WORKERS_MAX} workers, and all are taken");
    }
    Ok(number)
}

/// As [`join`], for the one worker that is on a subnet of its own, behind a router.
///
/// # Errors
/// As for [`join`], or that worker has joined already.
pub fn join_routed(cluster: &Cluster, token: &str) -> Result<Host> {
    join_as(cluster, token, ROUTED_WORKER)
}

fn join_as(cluster: &Cluster, token: &str, number: u8) -> Result<Host> {
    let spec = &cluster.spec;
    if !spec.has_containers() {
        bail!("hollow clusters take no further nodes; start one with more: {} up --hollow N", entrance());
    }
    let Some(mut state) = State::load(&spec.dir)? else { bail!("no cluster is running: {} up", entrance()) };
    if state.workers.contains(&number) {
        bail!("n{number} has joined already");
    }

    let host = spec.worker(number);
    let authorities = ClusterAuthorities::load_or_create(&spec.dir.join("pki"))?;
    let entry = Worker { token: token.to_owned(), ca_hash: authorities.ca_hash()? };

    let joined = join_host(cluster, &host, &entry, &mut state);
    if let Err(error) = joined {
        // A host that failed to join is removed again.
        let removed = crate::down::remove_worker(cluster, &host).and_then(|()| {
            state.workers.retain(|joined| *joined != number);
            state.save(&spec.dir)
        });
        return with_cleanup(Err(error), removed);
    }
    Ok(host)
}

fn join_host(cluster: &Cluster, host: &Host, entry: &Worker, state: &mut State) -> Result<()> {
    let mut progress = Progress::new(2);
    progress.step(&format!("{}: host, container runtime and agent", host.name), |_| {
        state.workers.extend(host.number());
        state.save(&cluster.spec.dir)?;
        start_worker(cluster, host, entry)
    })?;
    progress.step(&format!("{} ready", host.name), |step| {
        wait_nodes_ready(cluster, state.workers.len(), std::slice::from_ref(host), step)
    })
}

/// Asks the API for a fresh bootstrap token.
///
/// # Errors
/// The API does not answer.
pub fn create_token(cluster: &Cluster) -> Result<String> {
    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig().display());
    let binary = cluster.spec.binary.display().to_string();
    Ok(shell::run(&binary, &["token", "create", &kubeconfig])?.trim().to_owned())
}

fn wait_master_ready(cluster: &Cluster, host: &Host, step: &Step) -> Result<()> {
    step.note(&host.name);
    let slot = cluster.component(host);
    let admin = Admin::new(cluster, Some(host));
    wait_for(MASTERS_READY_LIMIT, &format!("{} to be ready (log: {})", host.name, slot.log().display()), || {
        slot.ensure_running()?;
        Ok(admin.get_text("/readyz").ok().map(drop))
    })
}

fn wait_nodes_ready(cluster: &Cluster, expected: usize, started: &[Host], step: &Step) -> Result<()> {
    let admin = Admin::new(cluster, None);
    wait_for(NODE_READY_LIMIT, &format!("{expected} nodes to be ready"), || {
        for host in started {
            cluster.component(host).ensure_running()?;
        }

        let Ok(nodes) = admin.get("/api/v1/nodes") else { return Ok(None) };
        let items = nodes["items"].as_array().cloned().unwrap_or_default();
        let ready = items.iter().filter(|node| is_ready(node) || waits_for_cni(cluster, node)).count();
        step.note(&format!("{ready} of {expected}"));
        Ok((ready >= expected).then_some(()))
    })
}

/// With `--pod-network=none`, a node is not ready until its user has installed a CNI plugin, for which `up` must have returned.
fn waits_for_cni(cluster: &Cluster, node: &serde_json::Value) -> bool {
    let number = node["metadata"]["name"].as_str().and_then(|name| name.strip_prefix('n')?.parse().ok());
    let host = number.filter(|number| (1..=ROUTED_WORKER).contains(number)).map(|number| cluster.spec.worker(number));
    let flags = host.and_then(|host| node_args::load(&cluster.spec, &host).ok()).unwrap_or_default();
    flags.iter().any(|flag| flag == "--pod-network=none")
}

fn is_ready(node: &serde_json::Value) -> bool {
    node["status"]["conditions"]
        .as_array()
        .is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
}
