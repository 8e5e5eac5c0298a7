//! /healthz, /livez, /readyz.

use crate::app::App;
use crate::http::{Reply, bytes_reply, text_reply};
use http::StatusCode;
use std::sync::atomic::Ordering;
use xebec_apiserver_core::request::Query;

static CHECKS: xebec_metrics::Counter =
    xebec_metrics::Counter::new("kubernetes_healthchecks_total", "Health checks that probes have run");

/// The name of a check and its result.
type Check = (&'static str, Result<(), &'static str>);

/// Ready means that the store responds, the bootstrap policy exists, no other master serves a resource that this one cannot, and the
/// server is not shutting down.
async fn run_checks(app: &App, probe: &str) -> Vec<Check> {
    let mut checks = vec![("ping", Ok(()))];
    if probe != "livez" {
        let store = &app.objects.store;
        let answer = tokio::time::timeout(store.timeouts.silence(), store.current_revision()).await;
        checks.push(("etcd", if matches!(answer, Ok(Ok(_))) { Ok(()) } else { Err("the store is unreachable") }));
    }
    if probe != "livez"
        && let Some(is_healthy) = app.objects.store.encryption.kms_health()
    {
        checks.push(("kms-providers", if is_healthy { Ok(()) } else { Err("a KMS plugin is unhealthy") }));
    }
    if probe == "readyz" {
        checks.push((
            "poststarthook/rbac/bootstrap-roles",
            if app.bootstrapped.is_set() { Ok(()) } else { Err("not finished") },
        ));
        if let Some(has_keys) = app.authenticator.token_keys.has_external_keys() {
            checks.push(("external-jwt-signer", if has_keys { Ok(()) } else { Err("it has not given its keys") }));
        }
        checks.push(("watch-caches", check_caches(app)));
        checks.push(("shutdown", if app.draining.is_cancelled() { Err("process is shutting down") } else { Ok(()) }));
    }
    checks
}

/// It names no resource, since the probe needs no credentials.
fn check_caches(app: &App) -> Result<(), &'static str> {
    // The comparison with the other masters may be old.
    if app.has_better_peer.load(Ordering::Relaxed) && !app.objects.caches.unfilled().is_empty() {
        return Err("a cache cannot be filled that another master has; see `xebec status`");
    }
    Ok(())
}

/// `/metrics/slis`: the result of every check of every probe.
pub async fn slis(app: &App) -> Reply {
    let mut text = xebec_metrics::text::header("kubernetes_healthcheck", "gauge", "The result of a health check.");
    for probe in ["healthz", "livez", "readyz"] {
        text += &gauges(probe, &run_checks(app, probe).await);
    }
    text += &xebec_metrics::encode_families(&["kubernetes_healthchecks"]);
    bytes_reply(StatusCode::OK, super::METRICS_CONTENT_TYPE, text)
}

fn gauges(probe: &str, checks: &[Check]) -> String {
    let mut text = String::new();
    for (name, result) in checks {
        let labels = [("name", *name), ("type", probe)];
        text += &xebec_metrics::text::sample("kubernetes_healthcheck", &labels, u8::from(result.is_ok()));
    }
    text
}

/// Responds to a probe: `/readyz` runs all checks but those of `exclude`, and `/readyz/NAME` runs one.
pub async fn health(app: &App, path: &str, query: &Query) -> Reply {
    let path = path.trim_matches('/');
    let (probe, only) = path.split_once('/').map_or((path, None), |(probe, name)| (probe, Some(name)));
    let mut checks = run_checks(app, probe).await;
    for (name, result) in checks.iter().filter(|(name, _)| only.is_none_or(|only| only == *name)) {
        CHECKS.inc(&[("name", name), ("status", if result.is_ok() { "success" } else { "error" }), ("type", probe)]);
    }

    if let Some(only) = only {
        return match checks.iter().find(|(name, _)| *name == only) {
            Some((_, Ok(()))) => text_reply(StatusCode::OK, "ok"),
            Some((_, Err(why))) => {
                text_reply(StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {why}\n"))
            }
            None => text_reply(StatusCode::NOT_FOUND, "404 page not found\n"),
        };
    }

    let mut text = String::new();
    for excluded in query.all("exclude") {
        text += &match checks.iter().position(|(name, _)| *name == excluded) {
            Some(index) => format!("[+]{} excluded: ok\n", checks.remove(index).0),
            None => format!("warn: some health checks cannot be excluded: no matches for {excluded:?}\n"),
        };
    }

    let failed = checks.iter().any(|(_, result)| result.is_err());
    for (name, result) in &checks {
        match result {
            Ok(()) => text += &format!("[+]{name} ok\n"),
            Err(why) => text += &format!("[-]{name} failed: {why}\n"),
        }
    }

    if failed {
        return text_reply(StatusCode::INTERNAL_SERVER_ERROR, format!("{text}{probe} check failed\n"));
    }
    if query.get("verbose").is_some() {
        return text_reply(StatusCode::OK, format!("{text}{probe} check passed\n"));
    }
    text_reply(StatusCode::OK, "ok")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_is_a_gauge_of_zero() {
        assert_eq!(
            gauges("readyz", &[("ping", Ok(())), ("etcd", Err("down"))]),
            "kubernetes_healthcheck{name=\"ping\",type=\"readyz\"} 1\nkubernetes_healthcheck{name=\"etcd\",type=\"readyz\"} 0\n"
        );
    }
}
