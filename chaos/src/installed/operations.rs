//! What the operator does, rightly or by mistake.

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use serde_json::json;

use super::{
    cluster::{Cluster, words},
    host::Host,
    shared_state,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    /// Take a backup
    Backup,
    /// Join a master that was reset
    Join,
    /// Reset a master
    Reset,
    /// Remove a running master
    Remove,
    /// Rotate the encryption key
    RotateKey,
    /// Rotate the CAs and all keys
    RotateAll,
    /// Install --upgrade-to, or the same binary, and upgrade
    Upgrade,
    /// Change a flag in every config.yaml, and restart the masters
    Reconfigure,
    /// Change a flag on one master only, and apply it
    EditOne,
    /// Add, rename and remove manifests while a master is down
    ChangeManifests,
    /// The same while a master is removed, and join it again
    RejoinStale,
    /// Lose a master's config.yaml, and restart the masters
    LoseConfig,
    /// Mistake: two operators force different edits at once
    TwoOperators,
    /// Mistake: boot a copy of a master's disk, and reset it
    CloneMaster,
    /// Stop two masters, and roll the third back to a backup
    Rollback,
    /// Lose two masters, and restore from the third
    RestoreSurvivor,
    /// Mistake: restore from a stopped master while the others serve
    RestoreStopped,
    /// Mistake: restore from a master that is only cut off
    RestoreCutOff,
    /// Mistake: roll one master back while the others serve
    RollbackLive,
    /// Mistake: reset a master while another is down
    ResetSecond,
    /// Mistake: remove a master while another is down
    RemoveSecond,
    /// Mistake: mistype a flag on two masters, and rotate
    MistypeFlag,
    /// Mistake: change the Service range on two masters, and upgrade
    ChangeRange,
}

impl Operation {
    /// A mistake brings its own fault, and must leave the cluster serving with all its writes.
    pub fn is_mistake(self) -> bool {
        matches!(
            self,
            Self::RestoreStopped
                | Self::RestoreCutOff
                | Self::RollbackLive
                | Self::ResetSecond
                | Self::RemoveSecond
                | Self::MistypeFlag
                | Self::ChangeRange
                | Self::TwoOperators
                | Self::CloneMaster
        )
    }

    /// Whether it needs masters that keep their configuration and manifests in the store, which release 0.3 does not.
    pub fn needs_shared_state(self) -> bool {
        matches!(
            self,
            Self::EditOne
                | Self::ChangeManifests
                | Self::RejoinStale
                | Self::LoseConfig
                | Self::TwoOperators
                | Self::CloneMaster
        )
    }

    /// Whether only the operator's host runs, and there is no cluster until the command has succeeded.
    pub fn is_restore(self) -> bool {
        matches!(self, Self::Rollback | Self::RestoreSurvivor)
    }

    /// Roughly how long the command takes, so that a fault can meet any of its steps.
    pub fn usual_time(self) -> Duration {
        Duration::from_secs(match self {
            Self::RotateKey | Self::RotateAll => 40,
            Self::Upgrade | Self::Reconfigure | Self::EditOne | Self::LoseConfig => 25,
            Self::Join | Self::RejoinStale | Self::Rollback | Self::RestoreSurvivor => 10,
            _ => 2,
        })
    }

    /// Brings the situation about, and returns the command for the first of the hosts.
    pub fn prepare(self, cluster: &Cluster, hosts: [&Host; 3]) -> Result<Vec<String>> {
        let [own, second, third] = hosts;
        let command = match self {
            Self::Backup => words("backup"),
            Self::Join => {
                cluster.require(own, &words("reset --yes"))?;
                cluster.join_command(own, second)?
            }
            Self::Reset | Self::ResetSecond => words("reset --yes"),
            Self::Remove | Self::RemoveSecond => words(&format!("member remove {}", second.name)),
            Self::RotateKey | Self::MistypeFlag => words("certs rotate --encryption-key"),
            Self::RotateAll => words("certs rotate --ca --service-account-key --encryption-key"),
            Self::Upgrade | Self::Reconfigure | Self::ChangeRange | Self::LoseConfig => words("upgrade"),
            Self::EditOne | Self::TwoOperators => words("config apply"),
            Self::ChangeManifests | Self::CloneMaster => words("config show"),
            Self::RejoinStale => cluster.join_command(own, second)?,
            Self::RestoreSurvivor | Self::RestoreStopped | Self::RestoreCutOff => words("restore --from-this-master"),
            Self::Rollback | Self::RollbackLive => {
                let printed = cluster.require(third, &words("backup"))?;
                cluster.wait_for_write()?;
                vec!["restore".into(), printed.lines().last().context("no archive was printed")?.into()]
            }
        };

        self.change_hosts(cluster, hosts)?;
        own.prepare()?;
        Ok(command)
    }

    fn change_hosts(self, cluster: &Cluster, hosts: [&Host; 3]) -> Result<()> {
        let [own, second, third] = hosts;
        let others = [second, third];
        let set_flag =
            |host: &Host, flag: &str| host.write_config(|config| config["args"] = json!({"apiserver": [flag]}));

        match self {
            Self::Backup
            | Self::Join
            | Self::Reset
            | Self::Remove
            | Self::RotateKey
            | Self::RotateAll
            | Self::RollbackLive => Ok(()),
            Self::EditOne => shared_state::edit(own),
            Self::TwoOperators => shared_state::apply_at_once(cluster, [own, second]),
            Self::ChangeManifests => shared_state::change_manifests(cluster, own, third),
            Self::RejoinStale => {
                shared_state::change_manifests(cluster, second, own)?;
                cluster.require(second, &words(&format!("member remove {}", own.name))).map(drop)
            }
            Self::LoseConfig => {
                second.kill()?;
                std::fs::remove_file(second.config_dir().join("config.yaml"))?;
                second.start()
            }
            Self::CloneMaster => shared_state::boot_and_reset_clone(cluster, second),
            Self::Upgrade => hosts.iter().try_for_each(|host| host.install_package(&cluster.package)),
            Self::Reconfigure => hosts.iter().try_for_each(|host| set_flag(host, "max-requests-inflight=500")),
            Self::MistypeFlag => others.iter().try_for_each(|host| set_flag(host, "max-request-inflight=500")),
            Self::ChangeRange => others.iter().try_for_each(|host| {
                host.write_config(|config| config["cluster"]["serviceCIDR"] = "10.43.0.0/16".into())
            }),
            Self::ResetSecond | Self::RemoveSecond => third.kill(),
            Self::RestoreStopped => own.service().stop(),
            Self::RestoreCutOff => {
                own.set_left_out(true);
                own.set_connected(false)
            }
            Self::Rollback | Self::RestoreSurvivor => {
                // After this read, the survivor has all writes from before the round.
                cluster.check_writes(own)?;
                for host in others {
                    host.set_left_out(true);
                    host.kill()?;
                }
                Ok(())
            }
        }
    }
}
