//! The flags of auditing.

use super::retention::{AGE_DAYS_DEFAULT, BACKUPS_DEFAULT};
use std::path::PathBuf;
use std::time::Duration;
use xebec_apiserver_core::config_file::duration;

/// Whether a request waits for its audit events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Events are queued, and dropped if the queue is full.
    Batch,
    /// A request waits until its events are written.
    Blocking,
    /// As blocking, and a request fails if its RequestReceived event cannot be written.
    BlockingStrict,
}

/// Flags of auditing.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct AuditFlags {
    /// Audit policy file: which requests are recorded, and in how much detail.
    #[arg(long)]
    pub audit_policy_file: Option<PathBuf>,
    /// File to which audit events are appended, one JSON object per line; "-" for standard output.
    #[arg(long, requires = "audit_policy_file")]
    pub audit_log_path: Option<PathBuf>,
    /// Size at which the audit log is rotated, in MiB; 0 never rotates it.
    #[arg(long, default_value_t = 100, requires = "audit_log_path")]
    pub audit_log_maxsize: u32,
    /// Number of rotated audit logs to keep; 0 keeps all.
    #[arg(long, default_value_t = BACKUPS_DEFAULT, requires = "audit_log_path")]
    pub audit_log_maxbackup: usize,
    /// Age at which a rotated audit log is deleted, in days; 0 keeps all.
    #[arg(long, default_value_t = AGE_DAYS_DEFAULT, requires = "audit_log_path")]
    pub audit_log_maxage: u16,
    /// Compress rotated audit logs with gzip.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set, requires = "audit_log_path")]
    pub audit_log_compress: bool,
    /// Format of the audit log.
    #[arg(long, default_value = "json", value_parser = ["json"], requires = "audit_log_path")]
    pub audit_log_format: String,
    /// Whether requests wait for the audit log.
    #[arg(long, value_enum, default_value_t = Mode::Blocking, requires = "audit_log_path")]
    pub audit_log_mode: Mode,
    /// Kubeconfig file of a webhook that receives audit events.
    #[arg(long, requires = "audit_policy_file")]
    pub audit_webhook_config_file: Option<PathBuf>,
    /// Whether requests wait for the audit webhook.
    #[arg(long, value_enum, default_value_t = Mode::Batch, requires = "audit_webhook_config_file")]
    pub audit_webhook_mode: Mode,
    /// Number of events that may wait for the audit webhook.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..), requires = "audit_webhook_config_file")]
    pub audit_webhook_batch_buffer_size: u32,
    /// Largest number of events in one request to the audit webhook.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..), requires = "audit_webhook_config_file")]
    pub audit_webhook_batch_max_size: u32,
    /// Longest wait for a batch to fill before it is sent to the audit webhook, such as 5s.
    #[arg(long, default_value = "30s", value_parser = duration, requires = "audit_webhook_config_file")]
    pub audit_webhook_batch_max_wait: Duration,
    /// Pause before the first retry of a request to the audit webhook, such as 10s.
    #[arg(long, default_value = "10s", value_parser = duration, requires = "audit_webhook_config_file")]
    pub audit_webhook_initial_backoff: Duration,
}
