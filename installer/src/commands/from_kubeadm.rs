//! `xebec init --from-kubeadm`. All input is first tried in a temporary directory, so bad input changes nothing.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use jiff::Timestamp;
use xebec_api::Release;
use xebec_installer_core::{
    plan::{Plan, Refusal},
    plans::from_kubeadm::{self, Observation, Step},
};

use super::{
    CheckArgs,
    init::Init,
    install,
    output::{carry_out, table},
    restore,
};
use crate::{
    Role,
    backup::archive::STORE_DIR,
    endpoint::Endpoint,
    files::{self, Staging},
    kubeadm::{
        configuration,
        flags::{self, Flag},
        pods,
        snapshot::{self, Snapshot},
        source::Source,
    },
    machine::{
        Machine,
        encryption::{self, SECRETS_PATH},
        interface,
        keys::Keys,
        kubernetes_version::IMPORTED_FLAG,
        preflight,
        service::{ENVIRONMENT_FILE, Service},
        store_dir,
    },
    wait::within,
};

/// A server that takes longer counts as stopped, so this is as long as a client waits for a handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The checksum of the snapshot that this machine's store was built from.
const CHECKSUM_FILE: &str = "snapshot-checksum";

/// Whether an earlier run has put this snapshot in place, so that only the steps of any `init` are left.
pub(super) async fn resume(flags: &Init, dir: &Path, snapshot: &Path) -> Result<bool> {
    let Some(machine) = Machine::find(&flags.machine.location.config_dir)? else { return Ok(false) };
    let roles = &machine.installation;
    if roles.master.is_none() && roles.node.is_none() {
        return Ok(false);
    }

    let imported = files::read_json(&machine.kubeadm_dir().join(CHECKSUM_FILE))?;
    ensure!(
        imported == Some(snapshot::checksum(snapshot)?),
        "refused: this machine is in a cluster that was not made from this snapshot; run `xebec reset` first"
    );
    if !flags.plan.dry_run && roles.master.as_ref().is_some_and(|master| !master.has_data) {
        // A running master answers at the old API server's address, with the same CA.
        if !Service::new(&machine, Role::Master).is_running() {
            require_paused(flags, &Source::read(dir)?, snapshot, &machine).await?;
        }
        move_store_in(&machine)?;
    }
    Ok(true)
}

fn read_snapshot(source: &Source, path: &Path) -> Result<Snapshot> {
    Ok(Snapshot::read(path, source.api_server.value("etcd-prefix").unwrap_or("/registry"), source.release())?)
}

/// What tells whether the old cluster has served since the snapshot.
async fn observe_pause(source: &Source, snapshot: &Snapshot, machine: &Machine) -> Result<Observation> {
    Ok(Observation {
        running_servers: running_servers(source, snapshot).await?,
        holder: interface::find_holder(machine.virtual_ip()).await?,
        revision: snapshot.revision,
        last_heartbeat: snapshot.last_heartbeat()?,
        now: Timestamp::now(),
        ..Observation::default()
    })
}

async fn require_paused(flags: &Init, source: &Source, snapshot: &Path, machine: &Machine) -> Result<()> {
    let snapshot = read_snapshot(source, snapshot)?;
    from_kubeadm::require_paused(&observe_pause(source, &snapshot, machine).await?, flags.plan.force)?;
    if !flags.plan.force {
        require_newest(source, &snapshot)?;
    }
    Ok(())
}

/// A stacked etcd has left its data on this machine, which shows whether the snapshot is the last state.
fn require_newest(source: &Source, snapshot: &Snapshot) -> Result<(), Refusal> {
    let data_dir = source.etcd.as_ref().and_then(|etcd| Some(source.locate(etcd, etcd.value("data-dir")?.as_ref())));
    let Some(database) = data_dir.map(|dir| dir.join("member/snap/db")).filter(|path| path.exists()) else {
        return Ok(());
    };

    match snapshot::last_put(&database) {
        Ok(last) if last > snapshot.revision => {
            let reason = format!(
                "the snapshot ends at revision {}, and {} has writes up to {last}, which would be lost",
                snapshot.revision,
                database.display()
            );
            Err(Refusal::new(reason, "take a snapshot after the API servers have stopped"))
        }
        Ok(_) => Ok(()),
        Err(error) => {
            errln!("warning: failed to compare the snapshot with {}: {error}", database.display());
            Ok(())
        }
    }
}

/// One run of the command, with input that has passed all checks.
struct Import<'a> {
    source: &'a Source,
    snapshot_path: &'a Path,
    checksum: [u8; 32],
    kept: Vec<Flag<'a>>,
    keys: Keys,
    machine: Machine,
}

pub(super) async fn run(flags: &Init, dir: &Path, snapshot: &Path, check_args: CheckArgs) -> Result<()> {
    let source = Source::read(dir)?;
    let (mut import, plan) = prepare(flags, &source, snapshot, check_args).await?;

    carry_out(plan, flags.plan.dry_run, async |step| match step {
        Step::BuildStore { revision } => import.build_store(revision).await,
        Step::Install => {
            require_paused(flags, &source, snapshot, &import.machine).await?;
            import.install()
        }
        Step::Init(step) => flags.perform(&mut import.machine, step).await,
    })
    .await?;

    // The snapshot tells only the names of its encryption keys.
    if !flags.plan.dry_run {
        let read = import.machine.get(import.machine.installation.address, SECRETS_PATH).await;
        read.context("the master runs, but cannot read every Secret; check its encryption-provider-config")?;
    }
    Ok(())
}

async fn prepare<'a>(
    flags: &Init,
    source: &'a Source,
    snapshot_path: &'a Path,
    check_args: CheckArgs,
) -> Result<(Import<'a>, Plan<Step>)> {
    let found = flags.machine.machine(Some(source.server.ip()))?;
    let mut machine = flags.machine.readdressed(&found.with_config(flags.config(&found)?));
    configuration::adopt_cluster(source, &mut machine)?;
    install::check_no_data(&machine)?;
    check_no_other_keys(source, &machine)?;

    let checksum = snapshot::checksum(snapshot_path)?;
    let snapshot = read_snapshot(source, snapshot_path)?;
    let staging = Staging::temporary()?;
    let (trial, keys) = trial_master(source, &machine, &staging.0)?;
    snapshot.require_ca(&source.pki_file("ca.crt")?)?;

    let verdicts = flags::examine(source, &trial, check_args).await?;
    print_findings(&verdicts.unsupported, &pods::unsupported(&snapshot)?);

    let trial = configure(source, &verdicts.kept, &trial)?;
    flags::check(&trial, check_args).await?;
    snapshot.require_keys(&encryption::effective_config(&trial, &keys.shared.keyring)?)?;
    if flags.plan.dry_run {
        let yaml = trial.config.to_yaml()?;
        outln!("{}", yaml.replace(&*trial.dir.to_string_lossy(), &machine.dir.to_string_lossy()));
    }

    let seen = Observation {
        minor_version: source.api_server.minor_version(),
        own_minor_version: Release::NEWEST.minor(),
        unsupported_flags: verdicts.unsupported.len(),
        ..observe_pause(source, &snapshot, &machine).await?
    };
    let mut plan = from_kubeadm::plan(&seen, flags.options(), flags.plan.dry_run)?;
    if !flags.plan.dry_run {
        plan.require(require_newest(source, &snapshot), flags.plan.force)?;
    }
    plan.warnings.extend(warnings(source, &snapshot, &machine)?);
    outln!("The cluster will be at Kubernetes {}.", source.release());

    // In a dry run, the old control plane may hold the ports.
    match preflight::check(&machine.with_config(trial.config.clone()), true, flags.machine.with_node).await {
        Err(error) if flags.plan.dry_run => plan.warnings.push(format!("for a real run, {error}")),
        checked => checked?,
    }
    Ok((Import { source, snapshot_path, checksum, kept: verdicts.kept, keys, machine }, plan))
}

fn check_no_other_keys(source: &Source, machine: &Machine) -> Result<()> {
    for name in ["ca.key", "front-proxy-ca.key", "sa.key"] {
        let path = machine.cert_dir().join(name);
        if let Some(found) = files::read_optional(&path)? {
            ensure!(found == source.pki_file(name)?, "{} is not the old cluster's; move it away", path.display());
        }
    }
    Ok(())
}

/// The machine as a master whose configuration directory is `dir`.
fn trial_master(source: &Source, machine: &Machine, dir: &Path) -> Result<(Machine, Keys)> {
    let mut trial = Machine { dir: dir.to_owned(), ..machine.clone() };
    trial.installation.master = Some(install::first_member(machine)?);
    trial.save_installation()?;

    source.copy_keys(&trial.cert_dir())?;
    let keys = Keys::load_or_create(&trial)?;
    keys.write_files(&trial)?;
    Ok((trial, keys))
}

fn configure(source: &Source, kept: &[Flag], machine: &Machine) -> Result<Machine> {
    let mut configured = flags::add(source, kept, machine)?;
    configuration::keep_behaviour(source, &mut configured)?;
    Ok(configured)
}

fn print_findings(flags: &[[String; 3]], pods: &[[String; 3]]) {
    if flags.is_empty() {
        outln!("Xebec supports every flag.");
    } else {
        outln!("Flags that Xebec does not support:\n{}", table(["COMPONENT", "FLAG", "REASON"], flags.to_vec()));
    }

    if pods.is_empty() {
        outln!("No pod was found that Xebec's node agent would reject.\n");
    } else {
        outln!("Pods that need their kubelet, since Xebec's node agent would reject them:");
        outln!("{}", table(["POD", "NODE", "UNSUPPORTED"], pods.to_vec()));
    }
}

async fn running_servers(source: &Source, snapshot: &Snapshot) -> Result<Vec<SocketAddr>> {
    let mut servers = pods::api_servers(snapshot)?;
    servers.insert(source.server);

    let ca_pem = source.pki_file("ca.crt")?;
    let probe = async |server: SocketAddr| {
        let endpoint = Endpoint { port: server.port(), ..server.ip().into() };
        within(PROBE_TIMEOUT, endpoint.connect(&ca_pem)).await.is_ok().then_some(server)
    };
    Ok(join_all(servers.into_iter().map(probe)).await.into_iter().flatten().collect())
}

fn warnings(source: &Source, snapshot: &Snapshot, machine: &Machine) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if source.etcd.is_none() {
        warnings
            .push("there is no etcd.yaml; put an external etcd's settings, such as its quota, in args.store".into());
    }
    for resource in snapshot.unexamined() {
        warnings.push(format!("the snapshot's {resource} are encrypted, and were not examined"));
    }
    for pod in source.pods().filter(|pod| !pod.variables.is_empty()) {
        let variables = pod.variables.join(", ");
        warnings.push(format!(
            "{} has {variables}; a master reads variables from {ENVIRONMENT_FILE}",
            pod.component.name()
        ));
    }

    let configured =
        snapshot.cluster_configuration()?["controlPlaneEndpoint"].as_str().and_then(|text| text.parse().ok());
    let endpoint = configured.unwrap_or(Endpoint { port: source.server.port(), ..source.server.ip().into() });
    let is_endpoint = |own: IpAddr| endpoint == Endpoint::from(own);
    if !is_endpoint(machine.installation.address) && !machine.virtual_ip().is_some_and(is_endpoint) {
        warnings.push(format!("the kubelets and kube-proxy use {}, which must lead to this master", endpoint.url()));
    }
    Ok(warnings)
}

impl Import<'_> {
    async fn build_store(&mut self, revision: i64) -> Result<()> {
        let staging = Staging::create(restore::staging_dir(&self.machine))?;
        let member = install::first_member(&self.machine)?;
        store_dir::build(&self.machine, &member, self.snapshot_path, revision, &staging.0.join(STORE_DIR)).await?;
        self.machine.installation.master = Some(member);

        // No master starts while this directory exists.
        files::remove_dir_atomically(&self.machine.staged_restore_dir())?;
        files::move_dir(&staging.0, &self.machine.staged_restore_dir())
    }

    /// Until the installation is saved, a repeated command begins again. From then on it resumes.
    fn install(&mut self) -> Result<()> {
        files::create_dir(&self.machine.dir, 0o755)?;
        files::create_dir(&self.machine.kubeadm_dir(), 0o700)?;
        files::write_json(&self.machine.kubeadm_dir().join(CHECKSUM_FILE), &self.checksum)?;

        self.machine = configure(self.source, &self.kept, &self.machine)?;
        self.machine.set_first_version(IMPORTED_FLAG, self.source.release());
        self.keys.install(&self.machine)?;
        self.machine.save()?;
        move_store_in(&self.machine)
    }
}

fn move_store_in(machine: &Machine) -> Result<()> {
    let staged = machine.staged_restore_dir();
    if store_dir::has_member(&staged.join(STORE_DIR)) {
        store_dir::move_in(machine, &staged.join(STORE_DIR))?;
    }
    files::remove_dir_atomically(&staged)
}
