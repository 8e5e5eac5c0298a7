//! The clean-up of unused ServiceAccount token Secrets.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};

use crate::wrappers::conversion::cached_all;
use live::Action;
pub use live::legacy_token::TRACKING_CONFIG_MAP;

/// The inputs for one token Secret.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The Secret to reconcile, as cached.
    pub secret: Arc<Secret>,
    /// The ServiceAccount that it names.
    pub account: Option<Arc<ServiceAccount>>,
    /// The pods of its namespace.
    pub pods: Vec<Arc<Pod>>,
    /// The tracking ConfigMap. Without it, nothing is known to be unused.
    pub tracking: Option<Arc<ConfigMap>>,
    /// How long a token must be unused to be invalidated, and then invalid to be deleted.
    pub clean_up_period: Duration,
    /// The current time.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::legacy_token::Observed {
        live::legacy_token::Observed {
            secret: self.secret.clone(),
            account: self.account.clone(),
            pods: cached_all(&self.pods),
            tracking: self.tracking.clone(),
            clean_up_period: self.clean_up_period,
            now: self.now,
        }
    }
}

/// Invalidates or deletes the Secret if that is due, and checks it again a day later.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    live::legacy_token::reconcile(&observed.complete())
}
