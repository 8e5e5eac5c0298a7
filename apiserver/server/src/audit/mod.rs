//! Auditing: events about requests, as the policy selects them, go to a log file and to a webhook.

mod backend;
mod bodies;
mod flags;
mod log_file;
mod request;
mod retention;

pub use bodies::RequestBody;
pub use flags::AuditFlags;
pub use request::RequestAudit;
pub(crate) use retention::InheritedLogs;

use crate::Error;
use crate::config_file::{ConfigFile, file_error};
use crate::egress::Egress;
use crate::kubeconfig_webhook::KubeconfigWebhook;
use backend::{Backend, Batching, Sink};
use log_file::LogFile;
use parking_lot::Mutex;
use retention::Retention;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use xebec_apiserver_core::audit::Policy;

/// The log is written as soon as there is an event; what arrives meanwhile shares the next write.
const LOG_BATCHING: Batching = Batching { queued_events_max: 10_000, batch_events_max: 400, wait_max: Duration::ZERO };
/// Time for queued events to be written at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The audit policy and its backends.
pub struct Auditor {
    policy: Policy,
    backends: Vec<Backend>,
}

impl Auditor {
    /// `None` without a policy.
    pub fn new(flags: &AuditFlags, egress: &Egress) -> Result<Option<Arc<Self>>, Error> {
        let Some(path) = &flags.audit_policy_file else { return Ok(None) };
        let policy = ConfigFile::read(path)?.parse(Policy::from_document)?;

        let mut backends = Vec::new();
        if let Some(path) = &flags.audit_log_path {
            backends.push(Backend::start("log", flags.audit_log_mode, log_sink(path, flags)?, LOG_BATCHING));
        }
        if let Some(path) = &flags.audit_webhook_config_file {
            let webhook = Box::new(KubeconfigWebhook::load_for_audit(path, egress)?);
            let sink = Sink::Webhook { webhook, backoff: flags.audit_webhook_initial_backoff };
            let batching = Batching {
                queued_events_max: flags.audit_webhook_batch_buffer_size as usize,
                batch_events_max: flags.audit_webhook_batch_max_size as usize,
                wait_max: flags.audit_webhook_batch_max_wait,
            };
            backends.push(Backend::start("webhook", flags.audit_webhook_mode, sink, batching));
        }

        if backends.is_empty() {
            let reason = "requires --audit-log-path or --audit-webhook-config-file".into();
            return Err(Error::Flag { flag: "audit-policy-file", reason });
        }
        Ok(Some(Arc::new(Self { policy, backends })))
    }

    /// Writes the queued events, at shutdown.
    pub async fn flush(&self) {
        let flushed = futures::future::join_all(self.backends.iter().map(Backend::flush));
        if tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
            tracing::error!("failed to write all audit events before shutdown");
        }
    }

    /// `false` if a strict backend failed.
    async fn emit(&self, event: Option<Arc<str>>) -> bool {
        let Some(event) = event else { return true };
        let results = futures::future::join_all(self.backends.iter().map(|backend| backend.emit(&event))).await;
        !results.contains(&false)
    }
}

fn log_sink(path: &Path, flags: &AuditFlags) -> Result<Sink, Error> {
    if path == Path::new("-") {
        return Ok(Sink::Stdout);
    }

    let file = LogFile::open(path, u64::from(flags.audit_log_maxsize) << 20, Retention::of(flags));
    Ok(Sink::File(Arc::new(Mutex::new(file.map_err(|error| file_error(path, error.to_string()))?))))
}
