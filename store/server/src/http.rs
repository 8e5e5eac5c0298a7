//! The HTTP endpoints beside gRPC (etcd `server/etcdserver/api/etcdhttp/`).

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use serde_json::json;

use crate::{
    context::Context,
    downgrade, exposition, health, metrics,
    version::{CLUSTER_VERSION, SERVER_VERSION},
};

/// All HTTP endpoints.
pub(crate) fn routes(context: Context) -> Router {
    let told = Router::new().route("/version", get(version)).route("/debug/vars", get(variables));
    let told = told.with_state(context.clone());
    metric_routes(context).merge(told)
}

/// What `--listen-metrics-urls` serves: metrics and health.
pub(crate) fn metric_routes(context: Context) -> Router {
    let metrics = Router::new().route("/metrics", get(show_metrics)).with_state(context.clone());
    metrics.merge(health::routes(context))
}

/// The 404 response.
pub(crate) async fn not_found() -> Response {
    health::plain_error(StatusCode::NOT_FOUND, "404 page not found")
}

async fn version(State(context): State<Context>) -> Response {
    let view = context.member.keyspace().view();
    let cluster = downgrade::cluster_version(&view).unwrap_or_else(|_| CLUSTER_VERSION.to_owned());
    let kind = HeaderValue::from_static("application/json");
    // In etcd's order of fields.
    let text =
        format!("{{\"etcdserver\":\"{SERVER_VERSION}\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{cluster}\"}}");
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}

/// Go's expvar, as far as etcd adds to it (`server/etcdserver/api/etcdhttp/debug.go`, `server/etcdserver/raft.go`).
async fn variables(State(context): State<Context>) -> Response {
    let status = context.member.status();
    let member = &context.member;
    let leader = member.leaders().borrow().map(|leader| format!("{leader:x}"));
    let text = json!({
        // Only the program name: arguments may contain a password, and this endpoint is unauthenticated.
        "cmdline": std::env::args().take(1).collect::<Vec<_>>(),
        "raft.status": {
            "id": format!("{:x}", member.id()),
            "term": member.term(),
            "commit": status.committed_index.max(status.applied_index),
            "applied": status.applied_index,
            "lead": leader.unwrap_or_else(|| "0".to_owned()),
            "raftState": if member.leads() { "StateLeader" } else { "StateFollower" },
        },
    });
    let kind = HeaderValue::from_static("application/json; charset=utf-8");
    ([(header::CONTENT_TYPE, kind)], text.to_string()).into_response()
}

async fn show_metrics(State(context): State<Context>) -> Response {
    let kind = HeaderValue::from_static(exposition::CONTENT_TYPE);
    ([(header::CONTENT_TYPE, kind)], metrics::render(&context).await).into_response()
}
