//! `xebec join --role master`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;
use xebec_api::Release;
use xebec_installer_core::{
    args::Move,
    config_revisions::SharedConfig,
    plan::Refusal,
    plans::join_master::{self, Observation, Step, unstarted_member},
    survey::Response,
};

use super::{
    CheckArgs, install,
    join::{Target, adopt_config},
    join_node,
    node_flags::NodeFlags,
    output::{PlanFlags, carry_out},
    token::JoinRole,
};
use crate::{
    Role, files,
    machine::{
        Machine, MasterInstallation, STORE_PEER_PORT, config::Config, keys::Keys, latency, ports, preflight,
        service::Service, shared_config, store_client::StoreClient, store_dir, survey, url,
    },
    maintenance::join_server::{self, Grant, Preview, Rejection, Request},
    wait::{retry, transient},
};

/// The store rejects a new member until all others have been in contact for 5 s.
const MEMBER_ADD_MAX: Duration = Duration::from_secs(30);

/// One run of the command.
pub(super) struct Joining {
    /// The machine as it was found, and as it is to be.
    pub installed: Machine,
    pub machine: Machine,
    pub target: Target,
    pub with_node: bool,
    pub node: NodeFlags,
    pub check_args: CheckArgs,
    pub grant: Option<Grant>,
}

impl Joining {
    pub async fn run(mut self, flags: PlanFlags) -> Result<()> {
        install::check_no_data(&self.machine)?;
        let preview = join_server::request_preview(self.target.master, &self.target.ca_pem, self.request()).await;
        let mut plan = join_master::plan(&self.observe(preview.as_ref().ok()).await?, flags.force)?;

        // A master that has joined needs no token, which may have expired since.
        if plan.steps.contains(&Step::FetchKeys) {
            match preview {
                Ok(preview) => {
                    preflight::check(
                        &adopt_config(&self.machine, preview.config, JoinRole::Master)?,
                        true,
                        self.with_node,
                    )
                    .await?;
                    plan.require(self.check_ports().await, flags.force).map_err(transient)?;
                }
                Err(error) if error.is::<Rejection>() => return Err(transient_unless_final(error)),
                Err(_) => {
                    plan.warnings.push("the master did not check the token in advance; release 0.2 cannot".into())
                }
            }
        }
        carry_out(plan, flags.dry_run, async |step| self.perform(step).await).await
    }

    async fn check_ports(&self) -> Result<(), Refusal> {
        let master = self.target.master;
        let own = self.machine.installation.address;

        let _listeners = ports::listen(own).await;
        let asking = join_server::request_blocked_ports(master, &self.target.ca_pem, self.request(), own);
        let (outgoing, incoming) = tokio::join!(ports::blocked(master), asking);

        for (from, to, blocked) in [(own, master, outgoing), (master, own, incoming.unwrap_or_default())] {
            if !blocked.is_empty() {
                let ports: Vec<_> = blocked.iter().map(u16::to_string).collect();
                let reason = format!("{from} cannot connect to {to} on TCP port {}", ports.join(", "));
                return Err(Refusal::new(reason, "open it in the firewall, between all masters"));
            }
        }
        Ok(())
    }

    fn request(&self) -> Request {
        Request {
            token_id: self.target.token.id.clone(),
            token_secret: self.target.token.secret.clone(),
            name: self.machine.installation.name.clone(),
            join_id: self.machine.installation.join_id.clone(),
            newest_kubernetes_version: Some(Release::NEWEST.to_string()),
        }
    }

    async fn observe(&self, preview: Option<&Preview>) -> Result<Observation> {
        let installed = &self.installed;
        let is_foreign = match (Keys::load(installed), preview) {
            (Ok(keys), Some(preview)) => keys.fingerprint() != preview.fingerprint,
            _ => files::read_optional(&installed.cert_dir().join("ca.crt"))?
                .is_some_and(|own| !own.contains(self.target.ca_pem.trim())),
        };

        let mut members = preview.map(|preview| preview.members.clone());
        if members.is_none()
            && let Response::Status(status) = survey::ask(installed, self.target.master).await
            && status.has_quorum
        {
            members = Some(status.members);
        }

        Ok(Observation {
            name: self.machine.installation.name.clone(),
            address: self.machine.installation.address,
            members,
            survey: if installed.installation.master.is_some() {
                Some(survey::thorough(installed).await)
            } else {
                None
            },
            is_foreign,
            with_node: self.with_node,
            // A Node that this machine runs already is its own, also under an old address.
            existing_node: if installed.installation.node.is_some() {
                None
            } else {
                preview.and_then(|preview| preview.node.clone())
            },
        })
    }

    async fn perform(&mut self, step: Step) -> Result<()> {
        match step {
            Step::FetchKeys => self.fetch_keys().await,
            Step::StopMaster => Service::new(&self.installed, Role::Master).stop(),
            Step::MoveStoreAside => store_dir::move_aside(&self.installed),
            Step::WriteFiles => self.write_files(),
            Step::AddMember => self.add_member().await,
            Step::StartMaster => self.start().await,
            Step::StartNode => {
                self.node.apply(&mut self.machine)?;
                join_node::beside_master(&mut self.machine).await
            }
        }
    }

    async fn fetch_keys(&mut self) -> Result<()> {
        // Saved first: a second run must present the same join ID.
        self.installed.save_installation()?;
        let grant = join_server::request_grant(self.target.master, &self.target.ca_pem, self.request()).await;
        let grant = grant.map_err(transient_unless_final)?;

        let change =
            Move { from: Some(self.target.master), to: self.machine.installation.address, is_same_name: false };
        self.machine = adopt_config(&self.machine, grant.config.clone().moved(change), JoinRole::Master)?;
        self.take_shared_config(&grant)?;

        grant.files.complete(&self.machine).require_for_master(self.with_node)?;
        install::check_no_data(&self.machine)?;
        preflight::check(&self.machine, true, self.with_node).await?;
        latency::report(&self.machine, Some(self.target.master)).await;
        self.grant = Some(grant);
        Ok(())
    }

    /// The shared part of a file that this machine has already is replaced: it may be from before a change.
    fn take_shared_config(&mut self, grant: &Grant) -> Result<()> {
        let settings = |file: &Config| SharedConfig::new(&json!(file), Default::default());
        let offered = settings(&grant.config);

        let changes = settings(&self.machine.config).changes_to(&offered, str::to_owned);
        for change in changes.iter().filter(|change| change.from.is_some()) {
            errln!("warning: {} in config.yaml gives way to the cluster's configuration", change.setting);
        }
        if !changes.is_empty() {
            self.machine = self.machine.with_config(shared_config::merged(&self.machine, &offered)?);
        }
        Ok(())
    }

    fn write_files(&mut self) -> Result<()> {
        self.node.apply(&mut self.machine)?;
        let grant = self.grant.as_ref().context("the keys were not fetched")?;
        files::remove_dir_atomically(&self.machine.staged_restore_dir())?;
        self.machine.forget_cluster()?;
        self.machine.set_test_copy(grant.is_test_copy)?;

        grant.files.install(&self.machine)?;
        grant.shared_files.write()?;

        // A former master's files are from another time, or from before a restore.
        if self.installed.installation.master.is_some() {
            grant.manifests.restore(&self.machine)?;
        } else {
            grant.manifests.install(&self.machine)?;
        }

        (self.check_args)(&self.machine.config)?;
        grant.keys.install(&self.machine)
    }

    async fn add_member(&mut self) -> Result<()> {
        let machine = &self.machine;
        let store = StoreClient::at(machine, self.target.master)?;
        // The list is read before each attempt, since an earlier one may have succeeded without a response.
        let added = retry(MEMBER_ADD_MAX, async || {
            match unstarted_member(&store.members().await?, &machine.installation.name, machine.installation.address) {
                Ok(None) => store.add_member(machine.peer_url()).await.map(Ok),
                found => Ok(found.map(drop)),
            }
        });
        added
            .await
            .context("failed to add this master to the store; see `xebec status` on a master")
            .map_err(transient)??;

        // A rotation may have gone on since the keys were fetched. From now on it waits for this master.
        let keys = Keys::load(machine)?;
        let stored = retry(MEMBER_ADD_MAX, async || keys.fetch(&store).await).await.map_err(transient)?;
        if let Some((shared, _)) = stored
            && shared.generation > keys.shared.generation
        {
            Keys { shared, ..keys }.install(machine)?;
        }

        let initial_cluster = self.initial_cluster().await.map_err(transient)?;
        self.machine.installation.master =
            Some(MasterInstallation { initial_cluster, joined: true, ..install::first_member(machine)? });
        self.machine.save()
    }

    async fn initial_cluster(&self) -> Result<String> {
        let own = &self.machine.installation;
        let members = StoreClient::at(&self.machine, self.target.master)?.members().await?;
        let entries = members.iter().map(|member| {
            let name = if member.address == own.address { own.name.clone() } else { member.label() };
            format!("{name}={}", url(member.address, STORE_PEER_PORT))
        });
        Ok(entries.collect::<Vec<_>>().join(","))
    }

    /// A member's first start fails unless it names the current members, which another join or a removal may have changed.
    async fn start(&mut self) -> Result<()> {
        let Err(error) = install::start_master(&mut self.machine).await else { return Ok(()) };

        match (self.initial_cluster().await, &mut self.machine.installation.master) {
            (Ok(current), Some(master)) if !master.has_data && master.initial_cluster != current => {
                master.initial_cluster = current
            }
            // The master that it starts from may be down.
            (Err(_), _) => return Err(transient(error)),
            _ => return Err(error),
        }
        errln!("the member list has changed; starting again");
        Service::new(&self.machine, Role::Master).stop()?;
        self.machine.save_installation()?;
        install::start_master(&mut self.machine).await.map_err(transient)
    }
}

fn transient_unless_final(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref().is_some_and(Rejection::is_final) { error } else { transient(error) }
}
