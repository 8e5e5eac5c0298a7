//! What `/healthz`, `/livez`, `/readyz` and `/metrics` report.

use std::sync::Arc;

use http::StatusCode;

use crate::{context::Context, engine::ControllerLoop};

/// What the endpoints report on.
pub(crate) struct Health {
    pub(crate) context: Arc<Context>,
    pub(crate) loops: Vec<Arc<ControllerLoop>>,
}

impl xebec_client::Health for Health {
    fn unready(&self) -> Option<String> {
        let (code, checks) = self.check("/readyz", false);
        (!code.is_success()).then_some(checks)
    }

    /// One check for each controller, in the format of upstream's `/healthz`.
    fn check(&self, _path: &str, is_verbose: bool) -> (StatusCode, String) {
        let is_leading = self.context.metrics.leading.get() == 1;
        let mut lines = String::new();
        let mut is_healthy = true;
        for each in &self.loops {
            let stall = if is_leading { each.stall() } else { None };
            is_healthy &= stall.is_none();
            lines += &match stall {
                Some(reason) => format!("[-]{} failed: {reason}\n", each.name()),
                None => format!("[+]{} ok\n", each.name()),
            };
        }

        match (is_healthy, is_verbose) {
            (true, false) => (StatusCode::OK, "ok".to_owned()),
            (true, true) => (StatusCode::OK, lines + "healthz check passed\n"),
            (false, _) => (StatusCode::INTERNAL_SERVER_ERROR, lines + "healthz check failed\n"),
        }
    }

    fn metrics(&self) -> String {
        for each in &self.loops {
            each.queue().update_gauges();
        }
        self.context.metrics.encode()
    }
}
