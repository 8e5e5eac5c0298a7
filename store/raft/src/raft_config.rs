//! openraft's options. Each is set here with its reason, so that a new one fails to compile until it is reviewed.
//!
//! openraft's timeouts are fixed at the start, and a leader takes no proposal after its lease. So they are set far above any
//! [timeout in effect](crate::timing), and the [campaign](crate::failover::campaign) decides when to elect.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use crate::{error::StartError, start::MemberConfig, timing::election_timeout_max};

/// Maximum entries per AppendEntries message.
const ENTRIES_PER_MESSAGE_MAX: u64 = 64;

pub(crate) fn raft_config(config: &MemberConfig) -> Result<Config, StartError> {
    let incompatible = |reason: &dyn std::fmt::Display| {
        StartError::Config(format!(
            "--heartbeat-interval {} and --election-timeout {} are incompatible: {reason}",
            config.heartbeat_millis, config.election_millis
        ))
    };
    if config.heartbeat_millis >= config.election_millis * 3 / 8 {
        return Err(incompatible(&"the interval must be below three eighths of the timeout"));
    }

    let ceiling = election_timeout_max(Duration::from_millis(config.election_millis));
    let ceiling_millis = u64::try_from(ceiling.as_millis()).map_err(|error| incompatible(&error))?;
    let defaults = Config::default();
    let raft_config = Config {
        cluster_name: config.token.clone(),

        // Elections. openraft's own timer is left for a single voter, and for a leader whose transfer has failed.
        election_timeout_min: ceiling_millis * 4,
        election_timeout_max: ceiling_millis * 6,
        enable_elect: true,
        enable_pre_vote: Some(true),
        // A restarted leader may lag behind what it had applied, and the others have usually replaced it.
        enable_leader_restore: Some(false),
        removed_leader_step_down: defaults.removed_leader_step_down,
        // A leader without a quorum says so in its heartbeats instead of pausing them, and so notices a repair at once.
        quorum_loss_probe_interval: None,

        // Heartbeats. They are sent under load too, since they carry the election timeout and measure the links.
        enable_tick: true,
        enable_heartbeat: true,
        heartbeat_interval: config.heartbeat_millis,
        heartbeat_min_interval: None,

        // Replication.
        max_payload_entries: ENTRIES_PER_MESSAGE_MAX,
        backoff: Some("50ms 100ms 200ms ...500ms".to_owned()),
        reset_backoff_on_transfer_leader: Some(true),
        // A follower that returns from an older disk image has lost entries already. Sending them again repairs that.
        allow_log_reversion: Some(true),
        // Only for `add_learner`, which is not used.
        replication_lag_threshold: u64::MAX,

        // Snapshots are made on demand and streamed by `state::snapshot`, and `GarbageCollector::purge_log` purges by size.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: defaults.purge_batch_size,
        install_snapshot_timeout: 600_000,
        snapshot_max_chunk_size: defaults.snapshot_max_chunk_size,

        // Reads use `read::read_index`, never a lease.
        enable_local_lease_read: Some(false),
        enable_relaxed_read: Some(false),

        // Proposals are batched and bounded before they get here (`write::queue`), and the log batches its own syncs.
        api_channel_size: None,
        api_batch_capacity: None,
        api_batch_linger_ms: None,
        max_append_entries: None,
        broadcast_submitted_on_append: None,
        notification_channel_size: None,
        state_machine_channel_size: None,
        enable_unbounded_state_machine_buffer: Some(false),
        log_stage_capacity: None,
    };
    raft_config.validate().map_err(|error| incompatible(&error))
}
