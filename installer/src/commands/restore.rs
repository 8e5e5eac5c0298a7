//! `xebec restore`: a cluster of one master, from a backup or from a master's own data, on a new machine or in place.
//!
//! The new store is built beside the old one. One rename then marks it as staged, and from there on the master does not start
//! until a restore has put all of it in place. Invariant: a master never runs with one cluster's store and another's keys.
//!
//! Building takes minutes for a large store, and an interrupted restore may be resumed days later. The other masters may return
//! meanwhile, so they are asked again right before the old store is replaced.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::{ArgGroup, Args};
use futures::future::join_all;
use jiff::Timestamp;
use serde::de::IgnoredAny;
use serde_json::json;
use xebec_installer_core::{
    abandon_restore::{self, Progress},
    args::Move,
    config_rollout::Base,
    neighbor::Holder,
    plan::{Plan, Refusal},
    plans::restore::{self, Observation, Source, Step},
    restore_losses::{self, Keyring, Revocations, Rollback},
    survey::Member,
};
use xebec_pki::RevokedClients;

use super::{
    CheckArgs,
    install::{self, MachineFlags},
    join_node,
    output::{PlanFlags, carry_out, one_line},
};
use crate::{
    Role,
    backup::{
        self,
        archive::{self, Contents, SNAPSHOT_FILE, STORE_DIR},
        bucket::Bucket,
        journal::{Place, Replay, Target},
        missing_keys, revocations, volumes,
    },
    endpoint::Endpoint,
    failpoints,
    files::{self, Staging},
    machine::{
        INSTALLATION_FILE, Machine, TEST_COPY_FILE, config, config_trial, interface,
        keys::Keys,
        preflight,
        records::{FORMER_MASTERS_KEY, MASTER_TOKENS_PREFIX, MASTERS_PREFIX, SHARED_CONFIG_PREFIX},
        service::Service,
        shared_config::{self, Revisions},
        store_client::StoreClient,
        store_dir, survey,
    },
};

/// Time in which a master that was just killed loses the virtual IP, or one without a quorum gives way to the probes.
const ADDRESS_EXPIRY_MAX: Duration = Duration::from_secs(12);
/// Time for which `xebec status` looks out for the old masters.
const FORMER_MASTERS_LIFETIME: Duration = Duration::from_hours(30 * 24);

/// Flags of `xebec restore`.
#[derive(Args)]
#[command(group(ArgGroup::new("source").required(true).args(["archive", "from_this_master", "abandon"])))]
pub struct Restore {
    #[command(flatten)]
    machine: MachineFlags,
    #[command(flatten)]
    plan: PlanFlags,
    /// A backup: a file, s3://BUCKET/PREFIX/NAME, or a directory to which a command moved a store. The other masters must be stopped
    archive: Option<PathBuf>,
    /// Go on from the archive to this time, with the journal that lies beside it: `latest`, 14:00, 2026-01-05T14:00:00Z, or 2h for two hours ago
    #[arg(long, value_name = "TIME", value_parser = Target::parse, conflicts_with_all = ["from_this_master", "abandon"])]
    at: Option<Target>,
    /// File with the age private key of an encrypted archive
    #[arg(long, value_name = "FILE", conflicts_with = "from_this_master")]
    identity: Option<PathBuf>,
    /// URL of the S3 service [default: backup.s3.endpoint, $AWS_ENDPOINT, or AWS]
    #[arg(long, value_name = "URL", conflicts_with = "from_this_master")]
    s3_endpoint: Option<String>,
    /// Region of the bucket [default: backup.s3.region, $AWS_REGION, or us-east-1]
    #[arg(long, value_name = "REGION", conflicts_with = "from_this_master")]
    s3_region: Option<String>,
    /// Go on alone with this master's data, after the others are lost for good or its address has changed. Writes that never reached it are lost
    #[arg(long)]
    from_this_master: bool,
    /// Give the restored cluster no virtual IP: to test a backup beside the live cluster, or on another subnet. With an archive, it is a test copy, and writes no backups
    #[arg(long)]
    without_virtual_ip: bool,
    /// Give up an interrupted restore, and start the master with its old store
    #[arg(long)]
    #[arg(conflicts_with_all = ["identity", "s3_endpoint", "s3_region", "without_virtual_ip"])]
    #[arg(conflicts_with_all = ["address", "with_node", "force"])]
    abandon: bool,
}

/// One run of the command.
struct Restoring {
    /// The machine as it was found, and as it is to be.
    installed: Machine,
    machine: Machine,
    contents: Contents,
    staging: Staging,
    source: Source,
    /// The masters that an interrupted restore knew of. It may have deleted this machine's own list.
    staged_members: Vec<Member>,
    /// The old store's list, once it is in the new store's snapshot.
    kept_revocations: Option<RevokedClients>,
    /// Whether the restore makes the machine a test copy. One that is a copy already stays one.
    makes_test_copy: bool,
    with_node: bool,
    force: bool,
    /// Whether this command has stopped a master whose old store is still in place.
    must_start_old_master: bool,
}

pub(super) fn staging_dir(machine: &Machine) -> PathBuf {
    machine.config.data_dir.join("restore")
}

pub(super) async fn run(flags: Restore, check_args: CheckArgs) -> Result<()> {
    ensure!(xebec_machine::preflight::is_root(), "this command needs root; run it with sudo");
    let _lock = files::InstallLock::acquire(&flags.machine.location.config_dir, !flags.plan.dry_run)?;
    let installed = flags.machine.machine(None)?;
    let is_master = installed.installation.master.is_some();
    ensure!(is_master || flags.archive.is_some(), "this machine has no master's data");
    if flags.abandon {
        return abandon(installed, flags.plan.dry_run).await;
    }
    ensure!(
        is_master || installed.installation.node.is_none(),
        "this machine is a node; restore on a master or on a new machine"
    );
    install::check_no_data(&installed)?;

    let staging = if flags.plan.dry_run { Staging::temporary() } else { Staging::create(staging_dir(&installed)) }?;
    let (source, machine, mut contents) = flags.read_source(&installed, &staging.0).await?;
    if flags.without_virtual_ip {
        contents.config.cluster.virtual_ip = None;
    }
    let machine = machine.with_config(contents.config.clone());

    check_args(&machine.config)?;
    contents
        .files
        .complete(&machine)
        .require_for_master(flags.machine.with_node)
        .context("the backup lacks a file; put it there first")?;
    preflight::check(&machine, true, flags.machine.with_node).await?;

    let mut restoring = Restoring {
        with_node: flags.machine.with_node || installed.installation.node.is_some(),
        staged_members: read_staged(&installed).map(|(_, staged)| staged.manifest.members).unwrap_or_default(),
        installed,
        machine,
        contents,
        staging,
        source,
        kept_revocations: None,
        makes_test_copy: flags.makes_test_copy(),
        force: flags.plan.force,
        must_start_old_master: false,
    };
    let seen = restoring.observe().await?;
    let mut plan = restore::plan(&seen, restoring.force)?;
    plan.warnings.extend(restore_losses::list(&restoring.prepare_rollback(&seen).await?));
    if let Source::Backup { .. } = restoring.source {
        restoring.check_backup(&mut plan).await?;
    }
    if restoring.makes_test_copy || restoring.installed.is_test_copy() {
        plan.warnings.push(restoring.machine.test_copy_notice());
    }

    let peers = seen.survey.into_iter().flat_map(|survey| survey.peers);
    restoring.contents.manifest.members.extend(peers.map(|peer| peer.member));

    let started = Timestamp::now();
    let result = carry_out(plan, flags.plan.dry_run, async |step| restoring.perform(step).await).await;
    if restoring.must_start_old_master {
        errln!("the old store is unchanged; starting the master again");
        return result.and(Service::new(&restoring.installed, Role::Master).start());
    }
    result?;

    if flags.plan.dry_run {
        return Ok(());
    }
    finish(&restoring.machine, started, flags.without_virtual_ip).await
}

async fn finish(machine: &Machine, started: Timestamp, may_be_test_copy: bool) -> Result<()> {
    // The machine may have a file of its own, or the backup be of a master that was behind in a rollout.
    let revisions = Revisions::read(machine, &Keys::load(machine)?).await?;
    let mut stored = revisions.history.value().into_iter().flat_map(|history| history.revisions());
    if let Some(restored) = stored.find(|revision| revision.time < started) {
        for change in restored.config.changes_to(&shared_config::read(machine), |_| String::new()) {
            errln!(
                "warning: the restored store has another {}; `xebec config rollback {}` takes that",
                change.setting,
                restored.number
            );
        }
    }

    // A test copy must add nothing to the live cluster's backups.
    if !may_be_test_copy && !machine.is_test_copy() && !machine.config.backup.interval.is_zero() {
        errln!("taking a backup of the restored cluster");
        if let Err(error) = backup::take_now(machine).await {
            errln!("warning: failed to take it; run `xebec backup`: {error:#}");
        }
    }
    Ok(())
}

async fn abandon(mut installed: Machine, dry_run: bool) -> Result<()> {
    let plan = abandon_restore::plan(progress(&installed)?)?;
    carry_out(plan, dry_run, async |step| match step {
        abandon_restore::Step::DeleteStagedStore => files::remove_dir_atomically(&installed.staged_restore_dir()),
        abandon_restore::Step::StartMaster => install::start_master(&mut installed).await,
    })
    .await
}

/// [`put_in_place`] moves the old store aside before it changes anything else, and saves the new cluster token before it moves
/// the new store in.
fn progress(installed: &Machine) -> Result<Progress> {
    if !installed.staged_restore_dir().exists() {
        let is_over =
            Service::new(installed, Role::Master).is_running() || config_trial::base(&installed.dir)? == Base::Restored;
        return Ok(if is_over { Progress::Over } else { Progress::NothingStaged });
    }

    let (staged, _) = read_staged(installed)?;
    let token = |machine: &Machine| machine.installation.master.as_ref().map(|master| master.cluster_token.clone());
    let has_old_store = store_dir::has_member(&installed.store_dir()) && token(installed) != token(&staged);
    Ok(if has_old_store { Progress::Staged } else { Progress::Replacing })
}

async fn lasting_holder(machine: &Machine) -> Result<Option<Holder>> {
    let started = tokio::time::Instant::now();
    loop {
        let holder = interface::find_holder(machine.virtual_ip()).await?;
        if holder.is_none() || started.elapsed() > ADDRESS_EXPIRY_MAX {
            return Ok(holder);
        }
    }
}

impl Restore {
    /// A test copy's store that was moved aside has the mark with it.
    fn makes_test_copy(&self) -> bool {
        self.archive.as_ref().is_some_and(|archive| self.without_virtual_ip || archive.join(TEST_COPY_FILE).exists())
    }

    /// The source, the machine at its future address, and the keys and configuration that it gets.
    async fn read_source(&self, installed: &Machine, staging: &Path) -> Result<(Source, Machine, Contents)> {
        let machine = self.machine.readdressed(installed);
        let Some(backup) = &self.archive else {
            if installed.staged_restore_dir().exists() {
                errln!("finishing an interrupted restore, with the flags that it was given");
                let (machine, contents) = read_staged(installed)?;
                return Ok((Source::Staged, machine, contents));
            }
            machine.check_settings()?;

            // The data needs the encryption keys that were in use, whatever an edit has made of them since.
            let mut contents = Contents::of(installed)?;
            contents.config = contents.config.under(&machine.config.to_yaml()?, true)?;
            return Ok((Source::ThisMaster, machine, contents));
        };

        let read = self.read_backup(backup, &machine, staging).await;
        let mut contents = read.with_context(|| format!("failed to read {}", backup.display()))?;
        let manifest = &contents.manifest;
        errln!("the backup was taken by {} at {:.0}, with Xebec {}", manifest.master, manifest.taken, manifest.version);
        let taken = self.replay_journal(backup, &machine, staging, &mut contents).await?;

        let manifest = &contents.manifest;
        let own = &machine.installation;
        let in_place = own.master.is_some();
        let local = if in_place {
            machine.config.to_yaml()?
        } else {
            crate::machine::config_file::read_text(&machine.dir.join(config::FILE_NAME))?.unwrap_or_default()
        };
        let change = Move { from: manifest.address, to: own.address, is_same_name: manifest.master == own.name };
        contents.config = contents.config.moved(change).under(&local, in_place)?;

        let is_foreign =
            in_place && Keys::load(installed).is_ok_and(|keys| keys.fingerprint() != contents.keys.fingerprint());
        Ok((Source::Backup { taken, is_foreign }, machine, contents))
    }

    /// Leaves the backup's snapshot in `staging`.
    async fn read_backup(&self, backup: &Path, machine: &Machine, staging: &Path) -> Result<Contents> {
        let in_bucket = self.bucket_of(backup, machine);
        ensure!(
            in_bucket.is_some() || (self.s3_endpoint.is_none() && self.s3_region.is_none()),
            "--s3-endpoint and --s3-region need an s3:// URL"
        );
        if backup.is_dir() {
            let contents = Contents::read(backup)?;
            store_dir::export(&backup.join(STORE_DIR), &staging.join(SNAPSHOT_FILE)).await?;
            return Ok(contents);
        }

        let mut file = backup.to_owned();
        if let Some((settings, name)) = in_bucket {
            file = staging.join(name);
            let bucket = Bucket::open(&settings)?;
            bucket.download(&file).await.context("check --s3-endpoint, --s3-region and the AWS_* credentials")?;
        }

        let contents = archive::unpack(&file, self.identity.as_deref(), staging).await?;
        archive::verify_snapshot(staging).await?;
        Ok(contents)
    }

    /// The bucket and the name of a backup in S3.
    fn bucket_of(&self, backup: &Path, machine: &Machine) -> Option<(config::S3, String)> {
        let (url, name) = backup.to_str().filter(|url| url.starts_with("s3://"))?.rsplit_once('/')?;
        let own = machine.config.backup.s3.clone().unwrap_or_default();
        let endpoint = self.s3_endpoint.clone().or(own.endpoint);
        let region = self.s3_region.clone().or(own.region);
        Some((config::S3 { url: url.to_owned(), endpoint, region, ..own }, name.to_owned()))
    }

    /// Carries out `--at` on the unpacked backup, so that all later checks see its result. Returns the time of that result.
    async fn replay_journal(
        &self,
        backup: &Path,
        machine: &Machine,
        staging: &Path,
        contents: &mut Contents,
    ) -> Result<Timestamp> {
        let place = match self.bucket_of(backup, machine) {
            Some((settings, _)) => Place::bucket(&settings, &contents.keys),
            None => Place::directory(backup.canonicalize()?.parent().unwrap_or(backup), &contents.keys),
        };
        let snapshot = staging.join(SNAPSHOT_FILE);
        let replay = Replay { place: &place, identity: self.identity.as_deref(), snapshot: &snapshot };

        let Some(target) = self.at else {
            if let Some(hint) = replay.hint(contents).await {
                errln!("warning: {hint}");
            }
            return Ok(contents.manifest.taken);
        };

        let replayed = Box::pin(replay.run(target, machine, contents)).await?;
        errln!("{}", replayed.summary);
        for warning in &replayed.warnings {
            errln!("warning: {warning}");
        }
        Ok(replayed.time)
    }
}

impl Restoring {
    async fn observe(&self) -> Result<Observation> {
        let mut holder = lasting_holder(&self.machine).await?;
        let mut survey = None;
        if self.installed.installation.master.is_some() {
            let survey = survey.insert(survey::thorough(&self.installed).await);
            survey::ask_new(&self.installed, survey, self.staged_members.clone()).await;

            if failpoints::is_enabled(failpoints::RESTORE_WITHOUT_ASKING) {
                survey.peers.clear();
                holder = None;
            }
        }
        Ok(Observation { source: self.source, survey, holder, with_node: self.with_node, now: Timestamp::now() })
    }

    /// Requires that the backup's cluster is gone and that it has its objects' keys, and protects its volumes.
    async fn check_backup(&self, plan: &mut Plan<Step>) -> Result<()> {
        if self.installed.installation.master.is_none() {
            plan.require(restore::require_none_answers(&self.answering_masters().await), self.force)?;
        }

        let snapshot = self.staging.0.join(SNAPSHOT_FILE);
        if let Some(missing) = missing_keys::first(&self.machine, &self.contents, &snapshot).await? {
            let reason = format!("the backup has objects that it cannot decrypt ({missing})");
            plan.require(Err(Refusal::new(reason, "choose another backup")), self.force)?;
        }

        plan.warnings.extend(restore_losses::of_volumes(&volumes::protect_in_snapshot(&self.machine, &snapshot)?));
        Ok(())
    }

    /// The backup's other masters that answer. A test copy is meant to run beside them, unless it has the address of one, where nodes
    /// would find it.
    async fn answering_masters(&self) -> Vec<String> {
        let (own, others): (Vec<_>, Vec<_>) = self
            .contents
            .manifest
            .members
            .iter()
            .partition(|member| member.address == self.machine.installation.address);
        if self.makes_test_copy && own.is_empty() {
            return Vec::new();
        }

        let answers = async |member: &Member| {
            let servers = Endpoint::from(member.address).api_servers().await;
            (!servers.is_empty()).then(|| member.label())
        };
        join_all(others.into_iter().map(answers)).await.into_iter().flatten().collect()
    }

    /// Finds what goes back. Revocations that need not are added to the unpacked snapshot, which changes nothing on the machine.
    async fn prepare_rollback(&mut self, seen: &Observation) -> Result<Rollback> {
        let is_in_place = match self.source {
            Source::Backup { is_foreign, .. } => seen.survey.is_some() && !is_foreign,
            Source::Staged => return Ok(Rollback::Staged),
            Source::ThisMaster => {
                let is_only_master = seen.survey.as_ref().is_some_and(|survey| survey.members().len() == 1);
                return Ok(Rollback::ThisMaster { is_only_master });
            }
        };
        if !is_in_place {
            let revocations = match store_dir::last_aside(&self.installed, &self.contents.keys.fingerprint()) {
                Some(store) => {
                    let list = revocations::of_stopped_store(&self.machine, &store, &self.staging.0).await;
                    self.keep_revocations(list)?
                }
                None => Revocations::Lost("this machine does not have the cluster's old store".into()),
            };
            return Ok(Rollback::Backup { revocations, keyring: Keyring::Unknown });
        }

        let keyring = match Keys::load(&self.installed) {
            Ok(keys) if json!(keys.shared.keyring) == json!(self.contents.keys.shared.keyring) => Keyring::Same,
            Ok(_) => Keyring::Rotated,
            Err(_) => Keyring::Unknown,
        };

        let list = revocations::of_master(&self.installed, &self.staging.0).await;
        self.kept_revocations = list.as_ref().ok().cloned();
        Ok(Rollback::Backup { revocations: self.keep_revocations(list)?, keyring })
    }

    /// A damaged store is a reason for a restore, and must not prevent it.
    fn keep_revocations(&self, list: Result<RevokedClients>) -> Result<Revocations> {
        let snapshot = self.staging.0.join(SNAPSHOT_FILE);
        Ok(match list {
            Ok(list) => Revocations::Kept(revocations::add_to_snapshot(&self.machine, &snapshot, &list)?),
            Err(error) => Revocations::Lost(format!("failed to read the old store: {}", one_line(&error))),
        })
    }

    /// The only master serves while its new store is built.
    async fn require_no_new_revocations(&self) -> Result<()> {
        if let Some(kept) = &self.kept_revocations
            && let Ok(current) = revocations::of_running_master(&self.installed).await
        {
            ensure!(current == *kept, "the list of revoked certificates has just changed; run the restore again");
        }
        Ok(())
    }

    async fn perform(&mut self, step: Step) -> Result<()> {
        match step {
            Step::StopMaster => {
                self.require_no_new_revocations().await?;
                let service = Service::new(&self.installed, Role::Master);
                self.must_start_old_master = service.is_running();
                service.stop()
            }
            Step::ExportStore => self.export_store().await,
            Step::BuildStore { revision } => self.build_store(revision).await,
            Step::ReplaceStore => {
                if store_dir::has_member(&self.staging.0.join(STORE_DIR)) {
                    restore::plan(&self.observe().await?, self.force)?;
                    files::remove_dir_atomically(&self.installed.staged_restore_dir())?;
                    files::move_dir(&self.staging.0, &self.installed.staged_restore_dir())?;
                }
                self.must_start_old_master = false;
                put_in_place(&self.installed)
            }
            Step::StartMaster => install::start_master(&mut self.machine).await,
            Step::ForgetOldMasters => self.forget_old_masters().await,
            Step::StartNode => join_node::beside_master(&mut self.machine).await,
        }
    }

    /// A master that has crashed has started with whatever its files said.
    async fn export_store(&self) -> Result<()> {
        let snapshot = self.staging.0.join(SNAPSHOT_FILE);
        store_dir::export(&self.installed.store_dir(), &snapshot).await?;

        let Some(missing) = missing_keys::first(&self.machine, &self.contents, &snapshot).await? else { return Ok(()) };
        let refusal = Refusal::new(
            format!("this master has objects that it cannot decrypt ({missing})"),
            "put the key back, restart the master, and run the command again",
        );
        let mut plan = Plan::<Step>::of([]);
        plan.require(Err(refusal), self.force)?;
        for warning in plan.warnings {
            errln!("warning: {warning}");
        }
        Ok(())
    }

    async fn build_store(&mut self, revision: i64) -> Result<()> {
        let dir = &self.staging.0;
        let member = install::first_member(&self.machine)?;
        store_dir::build(&self.machine, &member, &dir.join(SNAPSHOT_FILE), revision, &dir.join(STORE_DIR)).await?;

        // What was unpacked is not synced, and the same content would not be written again.
        archive::remove_unpacked(dir)?;
        self.contents.write(dir)?;
        if self.makes_test_copy {
            files::write(&dir.join(TEST_COPY_FILE), "")?;
        }

        self.machine.installation.master = Some(member);
        files::write_json(&dir.join(INSTALLATION_FILE), &self.machine.installation)
    }

    async fn forget_old_masters(&self) -> Result<()> {
        let store = StoreClient::local(&self.machine)?;
        // The restored state may not know that a token was used.
        for prefix in [MASTER_TOKENS_PREFIX, MASTERS_PREFIX, SHARED_CONFIG_PREFIX] {
            for name in
                store.list::<IgnoredAny>(prefix).await?.keys().filter(|name| **name != self.machine.installation.name)
            {
                store.delete(&format!("{prefix}{name}")).await?;
            }
        }

        let mut former = self.contents.manifest.members.clone();
        former.sort_by_key(|member| member.address);
        former.dedup_by_key(|member| member.address);
        store.put_for(FORMER_MASTERS_KEY, serde_json::to_vec(&former)?, FORMER_MASTERS_LIFETIME).await?;

        outln!("restored with one master; add the others, new or old, with `xebec token create --role master`");
        Ok(())
    }
}

fn read_staged(installed: &Machine) -> Result<(Machine, Contents)> {
    let staged = installed.staged_restore_dir();
    let contents = Contents::read(&staged).with_context(|| format!("failed to read {}", staged.display()))?;
    let installation =
        files::read_json(&staged.join(INSTALLATION_FILE))?.context("the staged restore is incomplete")?;
    Ok((Machine::new(&installed.dir, contents.config.clone(), installation), contents))
}

/// The old store goes first, with the old keys, and the new one comes last. So wherever this was interrupted, it can be repeated.
fn put_in_place(installed: &Machine) -> Result<()> {
    let staged = installed.staged_restore_dir();
    if store_dir::has_member(&staged.join(STORE_DIR)) {
        let (machine, contents) = read_staged(installed)?;
        store_dir::move_aside(installed)?;

        machine.forget_cluster()?;
        if staged.join(TEST_COPY_FILE).exists() {
            machine.set_test_copy(true)?;
        }
        contents.files.install(&machine)?;
        contents.manifests.restore(&machine)?;
        contents.keys.install(&machine)?;
        machine.save()?;
        config_trial::set_base(&machine.dir, &Base::Restored)?;
        store_dir::move_in(&machine, &staged.join(STORE_DIR))?;
    }
    files::remove_dir_atomically(&staged)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{maintenance::Maintenance, testing};

    #[test]
    fn an_interrupted_replacement_stops_the_master_and_is_finished_with_each_store_beside_its_keys() {
        let (_dir, machine) = testing::machine("");
        let old_keys = Keys::load_or_create(&machine).unwrap();
        fs::create_dir_all(machine.store_dir().join("member/log/old")).unwrap();

        let staged = machine.staged_restore_dir();
        let new_keys = Keys { sealing_key: "new".into(), ..old_keys.clone() };
        fs::create_dir_all(staged.join("store/member/log/new")).unwrap();
        Contents { keys: new_keys.clone(), ..Contents::of(&machine).unwrap() }.write(&staged).unwrap();
        let mut installation = machine.installation.clone();
        installation.master = Some(install::first_member(&machine).unwrap());
        files::write_json(&staged.join(INSTALLATION_FILE), &installation).unwrap();
        files::write(&staged.join(TEST_COPY_FILE), "").unwrap();
        assert_eq!(progress(&machine).unwrap(), Progress::Staged);
        assert!(!machine.is_test_copy());

        // Fails after the keys were replaced.
        fs::create_dir(machine.kubeconfig()).unwrap();
        put_in_place(&machine).unwrap_err();
        assert_eq!(progress(&machine).unwrap(), Progress::Replacing);
        assert!(Maintenance::prepare(&machine).err().unwrap().to_string().contains("a restore was interrupted"));

        fs::remove_dir(machine.kubeconfig()).unwrap();
        put_in_place(&machine).unwrap();
        assert!(machine.store_dir().join("member/log/new").exists() && !staged.exists());
        assert_eq!(progress(&machine).unwrap(), Progress::Over);
        assert!(machine.is_test_copy());
        assert_eq!(Keys::load(&machine).unwrap().fingerprint(), new_keys.fingerprint());

        let mut dirs = machine.config.data_dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
        let aside = dirs.find(|dir| dir.join("store/member/log/old").exists()).unwrap();
        assert_eq!(Contents::read(&aside).unwrap().keys.fingerprint(), old_keys.fingerprint());
        assert_eq!(store_dir::last_aside(&machine, &old_keys.fingerprint()), Some(aside.join(STORE_DIR)));
        assert_eq!(store_dir::last_aside(&machine, &new_keys.fingerprint()), None);
    }

    #[test]
    fn a_test_copys_store_is_moved_aside_with_its_mark() {
        let (_dir, machine) = testing::machine("");
        let keys = Keys::load_or_create(&machine).unwrap();
        fs::create_dir_all(machine.store_dir().join("member/log/copy")).unwrap();
        machine.set_test_copy(true).unwrap();

        store_dir::move_aside(&machine).unwrap();

        let mut dirs = machine.config.data_dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
        let aside = dirs.find(|dir| dir.join("store/member/log/copy").exists()).unwrap();
        assert!(aside.join(TEST_COPY_FILE).exists());
        assert_eq!(store_dir::last_aside(&machine, &keys.fingerprint()), None);
    }
}
