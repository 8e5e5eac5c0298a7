//! Migration from a running etcd or Xebec cluster.
//!
//! A migration creates one member, which the others then join. Members migrated separately would hold different data
//! and get different cluster IDs. The source must receive no more writes, since they would be lost. That is checked
//! before the data directory becomes valid, so a failed migration leaves nothing that can be started.

mod source;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use tokio::sync::oneshot;
use tonic::Code;

use super::{
    ClientFlags, OperateError, RestoreFlags, blocking, copy,
    restore::{NewMemberFlags, restore_unless_refused},
    save,
};
use crate::{flags::parse_duration_or_seconds, initial::parse_cluster};
use source::Source;

/// `xebec store migrate`.
#[derive(Debug, Clone, Args)]
pub struct MigrateFlags {
    /// Client URLs of the source etcd or Xebec cluster, comma-separated.
    #[arg(long, value_delimiter = ',', required = true)]
    pub from: Vec<String>,
    /// Copy key by key, for sources that do not serve snapshots. Keys keep their revisions and leases; history, users
    /// and roles are not copied.
    #[arg(long)]
    pub without_history: bool,
    /// With --without-history, copy only keys with this prefix.
    #[arg(long, default_value = "", requires = "without_history")]
    pub prefix: String,
    /// Do not fail if the source is written to during the copy. For trial runs only: those writes are not migrated.
    #[arg(long)]
    pub allow_source_writes: bool,
    #[command(flatten)]
    pub client: SourceFlags,
    #[command(flatten)]
    pub member: NewMemberFlags,
}

/// Connection flags for the source.
#[derive(Debug, Clone, Args)]
pub struct SourceFlags {
    /// CA certificates for verifying the source (PEM).
    #[arg(long)]
    pub cacert: Option<std::path::PathBuf>,
    /// Client certificate (PEM).
    #[arg(long)]
    pub cert: Option<std::path::PathBuf>,
    /// Private key for --cert (PEM).
    #[arg(long)]
    pub key: Option<std::path::PathBuf>,
    /// Do not verify the source's certificates, as needed with --auto-tls.
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
    /// User, or user:password, if the source has authentication enabled.
    #[arg(long)]
    pub user: Option<String>,
    /// Password for --user.
    #[arg(long)]
    pub password: Option<String>,
    /// Connection timeout, as a duration.
    #[arg(long, default_value = "5s", value_parser = parse_duration_or_seconds)]
    pub dial_timeout: Duration,
}

/// Adds advice to the error of a source that rejects the snapshot request.
fn with_advice(error: OperateError) -> OperateError {
    match error {
        OperateError::Refused { endpoint, status }
            if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied | Code::Unauthenticated) =>
        {
            OperateError::NoSnapshot { endpoint, status }
        }
        error => error,
    }
}

/// Creates the first member of a new cluster with the source's keys, revisions, history, leases, users and roles.
pub(super) async fn migrate(flags: MigrateFlags) -> Result<(), OperateError> {
    let MigrateFlags { from, without_history, prefix, allow_source_writes, client, member } = flags;
    require_one_member(&member)?;

    let SourceFlags { cacert, cert, key, insecure_skip_tls_verify, user, password, dial_timeout } = client;
    let known = ClientFlags { endpoints: from, cacert, cert, key, ..ClientFlags::default() };
    let client = ClientFlags { insecure_skip_tls_verify, user, password, dial_timeout, ..known };
    let steps = next_steps(&member, &client.endpoints.join(","));

    // A prefix copy may lack permission to watch all keys, and writes to other keys may continue.
    let expects_writes = allow_source_writes || !prefix.is_empty();
    let advised = |error| if without_history { error } else { with_advice(error) };
    let mut source = match expects_writes {
        true => None,
        false => Some(Source::reach(client.clone()).await.map_err(advised)?),
    };
    let client = source.as_ref().map_or(client, |source| source.client.clone());

    match without_history {
        true => copy::copy(&client, member, &prefix, final_source_check(source.as_mut())).await?,
        false => restore_from(&client, member, source.as_mut()).await?,
    }

    if source.is_none() {
        println!("The source was not checked for writes: changes made after this copy are not included.");
    }
    println!("{steps}");
    Ok(())
}

/// Creates a member from a snapshot of the source. The snapshot is stored temporarily next to the data directory.
async fn restore_from(
    client: &ClientFlags,
    member: NewMemberFlags,
    mut source: Option<&mut Source>,
) -> Result<(), OperateError> {
    let snapshot = save::Unfinished(data_dir(&member).with_added_extension("migrate"));
    let version = save::download(&snapshot.0, client).await.map_err(with_advice)?;
    let storage = if version.is_empty() { "before 3.6".to_owned() } else { version };
    println!("Took a snapshot of {} (storage version {storage})", client.endpoints.join(","));

    let file = snapshot.0.clone();
    let restore = RestoreFlags {
        file,
        member,
        bump_revision: 0,
        bump_revision_to: None,
        mark_compacted: false,
        skip_hash_check: false,
    };

    // Check before the slow restore, too.
    require_no_writes(source.as_deref_mut()).await?;

    let (loaded, is_loaded) = oneshot::channel();
    let (answer, answered) = oneshot::channel();
    let final_check = move || -> Result<(), OperateError> {
        // Cancelling the command drops the other ends of the channels.
        let stopped = || OperateError::Plain("stopped".to_owned());
        loaded.send(()).map_err(|()| stopped())?;
        answered.blocking_recv().map_err(|_| stopped())?
    };

    let restoring = blocking(move || restore_unless_refused(&restore, final_check));
    let looking = async {
        if is_loaded.await.is_ok() && answer.send(final_source_check(source).await).is_err() {
            tracing::debug!("final source check finished with no waiter");
        }
    };

    let (restored, ()) = tokio::join!(restoring, looking);
    restored
}

fn data_dir(member: &NewMemberFlags) -> PathBuf {
    member.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", member.name).into())
}

/// Rejects an `--initial-cluster` with several members, which could never form a cluster.
fn require_one_member(member: &NewMemberFlags) -> Result<(), OperateError> {
    let members = member.initial_cluster.as_deref().map(parse_cluster).transpose()?.unwrap_or_default();
    if members.len() <= 1 {
        return Ok(());
    }
    Err(OperateError::Plain(format!(
        "--initial-cluster has {} members, but members migrated separately hold different data and cannot form \
         a cluster; migrate {} alone, without --initial-cluster, then add the others as the command's output \
         describes",
        members.len(),
        member.name
    )))
}

/// [`require_no_writes`] after the copy, once the source has been observed long enough.
async fn final_source_check(source: Option<&mut Source>) -> Result<(), OperateError> {
    if let Some(source) = &source {
        source.wait_minimum().await;
    }
    require_no_writes(source).await
}

/// Fails if the source was written to, unless writes are allowed.
async fn require_no_writes(source: Option<&mut Source>) -> Result<(), OperateError> {
    let Some(source) = source else { return Ok(()) };
    let Some(write) = source.first_write().await? else { return Ok(()) };
    Err(OperateError::Plain(format!(
        "the source is still being written to: {write}. Later changes would be lost; stop all writers (for \
         Kubernetes, every kube-apiserver) and retry, or add --allow-source-writes for a trial run"
    )))
}

/// The instructions printed after a migration.
fn next_steps(member: &NewMemberFlags, source: &str) -> String {
    let name = &member.name;
    let data_dir = data_dir(member);
    let known: Vec<String> = member.initial_advertise_peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    format!(
        "Next steps, in this order:
1. Start this member with your etcd flags: xebec store --name={name} --data-dir={} ...
2. Point the clients at it in place of {source}, which must receive no more writes.
3. Add each further member with an empty data directory. Do not migrate it: that would create a separate cluster.
     etcdctl member add NAME --peer-urls=https://HOST:2380
     xebec store --name=NAME --initial-cluster={},NAME=https://HOST:2380 --initial-cluster-state=existing ...",
        data_dir.display(),
        known.join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(initial_cluster: Option<&str>) -> NewMemberFlags {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            member: NewMemberFlags,
        }
        let line = ["migrate", "--name=a", "--data-dir=/d", "--initial-advertise-peer-urls=http://h:1,http://i:1"];
        let initial_cluster = initial_cluster.map(str::to_owned);
        NewMemberFlags { initial_cluster, ..<Line as clap::Parser>::parse_from(line).member }
    }

    #[test]
    fn one_member_is_created_and_the_output_explains_how_to_add_others() {
        assert!(require_one_member(&member(None)).is_ok());
        assert!(require_one_member(&member(Some("a=http://h:1,a=http://i:1"))).is_ok(), "two addresses of one member");
        let refused = require_one_member(&member(Some("a=http://h:1,b=http://j:1"))).unwrap_err().to_string();
        assert!(refused.contains("2 members") && refused.contains("migrate a alone"), "{refused}");
        let steps = next_steps(&member(None), "http://old:2379");
        for part in
            ["--data-dir=/d", "in place of http://old:2379", "--initial-cluster=a=http://h:1,a=http://i:1,NAME="]
        {
            assert!(steps.contains(part), "{part}: {steps}");
        }
    }
}
