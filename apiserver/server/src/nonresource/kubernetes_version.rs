//! `/xebec.io/v1/kubernetes`: GET shows the cluster's version, and PUT changes it or rehearses the change
//! (docs/kubernetes-versions.md).

use crate::app::App;
use crate::cluster_version::{convert_for, rehearse};
use crate::http::{Reply, json_reply};
use crate::objects::Objects;
use crate::post_start::{extend_policy, live_masters};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use xebec_api::{Features, Release, Status};
use xebec_apiserver_core::cluster_version::{feature_changes, master_blocker, node_blocker};
use xebec_apiserver_core::request::Query;

/// The path, as RBAC's `nonResourceURLs` name it.
pub const PATH: &str = "/xebec.io/v1/kubernetes";
const PARAMETERS: [&str; 5] = ["version", "dryRun", "continue", "force", "timeout"];
/// Blockers that a refusal names.
const BLOCKERS_SHOWN_MAX: usize = 10;

/// Serves an authorized request.
pub async fn serve(app: &App, method: &Method, query: &str) -> Result<Reply, Status> {
    let body = match *method {
        Method::GET => {
            app.cluster_version.refresh().await?;
            json!({
                "version": app.objects.registry.features().release.to_string(),
                "supported": Release::all().map(|release| release.to_string()).collect::<Vec<_>>(),
                "deprecatedRequests": app.deprecated_use.report(&app.objects).await?,
            })
        }
        Method::PUT => change(app, query).await?,
        _ => return Err(Status::method_not_allowed()),
    };
    Ok(json_reply(StatusCode::OK, &body))
}

async fn change(app: &App, query: &str) -> Result<Value, Status> {
    // A misspelt `dryRun` must not change the version.
    let mut names = query.split('&').filter(|pair| !pair.is_empty()).filter_map(|pair| pair.split('=').next());
    if let Some(unknown) = names.find(|name| !PARAMETERS.contains(name)) {
        return Err(Status::bad_request(format!("unknown parameter {unknown:?}")));
    }

    let query = Query::parse(query);
    let target = query.get("version").unwrap_or_default().parse::<Release>();
    let target = target.map_err(|error| Status::bad_request(format!("version: {error}")))?;

    let stored = app.cluster_version.read().await?;
    let settings = app.cluster_version.flags.gates();
    let (from, to) = (Features { release: stored.release, settings }, Features { release: target, settings });
    let mut report = json!({"from": from.release.to_string(), "to": target.to_string()});

    match query.get("dryRun") {
        Some("All") => {
            let start = query.get("continue").unwrap_or_default();
            if start.is_empty() {
                report["blockers"] = blockers(&app.objects, target, query.flag("force")).await?.into();
                report["changes"] = feature_changes(from, to).into();
            }

            let part = rehearse(&app.objects, from, to, start).await?;
            report["objects"] = part.findings.into();
            report["checked"] = part.checked.into();
            report["continue"] = part.next.into();
        }
        Some(other) => return Err(Status::bad_request(format!("dryRun: expected All, not {other:?}"))),
        None => {
            let mut blockers = blockers(&app.objects, target, query.flag("force")).await?;
            if !blockers.is_empty() {
                blockers.truncate(BLOCKERS_SHOWN_MAX);
                return Err(Status::failure(409, "Conflict", blockers.join("; ")));
            }
            if target < stored.release {
                convert_for(&app.objects, target).await?;
            }
            if target != stored.release {
                Box::pin(extend_policy(&app.pipeline, stored.release, target)).await?;
                app.cluster_version.replace(stored, target).await?;
            }
        }
    }
    Ok(report)
}

/// `force` overlooks the nodes, one of which may be gone for good, but no master.
async fn blockers(objects: &Objects, target: Release, force: bool) -> Result<Vec<String>, Status> {
    let masters = live_masters(objects).await?;
    let mut blockers: Vec<_> = masters.iter().filter_map(|master| master_blocker(master, target)).collect();

    let nodes = objects.served("", "nodes")?;
    let mut next = (!force).then(|| objects.prefix_of(nodes));
    while let Some(key) = next {
        let page;
        (page, next) = objects.page(nodes, &key).await?;
        blockers.extend(page.iter().filter_map(|node| node_blocker(&node.object, target)));
    }
    Ok(blockers)
}
