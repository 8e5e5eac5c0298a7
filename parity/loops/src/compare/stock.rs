//! The stock controller manager and scheduler, as clients of the API server in memory.

use std::{
    fs::{self, File},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use futures::stream;
use http::{Request, header};
use http_body_util::{BodyExt, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::{net::TcpListener, process::Command};
use xebec_api::Release;

use crate::{
    api::{Api, http as server},
    scenario::objects,
};

pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(8);
const BODY_BYTES_MAX: usize = 3 << 20;

const CONTROLLER_FLAGS: [&str; 15] = [
    // A node's TTL follows the number of nodes, and so of scenarios that run at once.
    "--controllers=*,-ttl-controller,-root-ca-certificate-publisher-controller,-validatingadmissionpolicy-status-controller",
    "--leader-elect=false",
    "--kube-api-content-type=application/json",
    "--kube-api-qps=5000",
    "--kube-api-burst=5000",
    // Short periods, so that a step settles soon.
    "--node-monitor-period=2s",
    "--node-monitor-grace-period=20s",
    "--node-eviction-rate=1000",
    "--pvclaimbinder-sync-period=2s",
    "--horizontal-pod-autoscaler-sync-period=1s",
    "--horizontal-pod-autoscaler-downscale-stabilization=1s",
    "--resource-quota-sync-period=5s",
    // A namespace's deletion holds its worker for long.
    "--concurrent-namespace-syncs=30",
    "--concurrent-horizontal-pod-autoscaler-syncs=20",
    "--concurrent-job-syncs=20",
];

fn common_flags(release: Release) -> Vec<String> {
    vec![
        "--secure-port=0".to_owned(),
        format!("--emulated-version={release}"),
        // The API server in memory has no watch-lists.
        "--feature-gates=WatchListClient=false".to_owned(),
    ]
}

/// Runs both programs, with their logs in `logs`. Returns only if one of them exits.
pub async fn run(api: Api, release: Release, programs: &Path, logs: &Path) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let kubeconfig = logs.join("kubeconfig");
    let contents = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "parity",
        "clusters": [{"name": "parity", "cluster": {"server": format!("http://{}", listener.local_addr()?)}}],
        "contexts": [{"name": "parity", "context": {"cluster": "parity"}}],
    });
    fs::write(&kubeconfig, contents.to_string())?;

    let mut configuration = objects::scheduler_configuration();
    configuration["clientConnection"] =
        json!({"kubeconfig": kubeconfig, "contentType": "application/json", "qps": 5000, "burst": 5000});
    let configuration_file = logs.join("scheduler.json");
    fs::write(&configuration_file, configuration.to_string())?;

    let run = async |name: &str, flags: &[&str], file_flag: &str, file: &Path| {
        let log = logs.join(format!("{name}.log"));
        let mut command = Command::new(programs.join(name));
        command.args(common_flags(release)).args(flags).arg(file_flag).arg(file);
        command.env("TZ", "UTC").env("GOGC", "400").stderr(File::create(&log)?).kill_on_drop(true);

        let status = command.status().await.with_context(|| format!("failed to start {name}"))?;
        Err(anyhow!("{name} exited ({status}); see {}", log.display()))
    };
    tokio::select! {
        exited = run("kube-controller-manager", &CONTROLLER_FLAGS, "--kubeconfig", &kubeconfig) => exited,
        exited = run("kube-scheduler", &[], "--config", &configuration_file) => exited,
        failed = serve(api, listener) => failed,
    }
}

async fn serve(api: Api, listener: TcpListener) -> Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;

        let api = Arc::clone(&api);
        let service = service_fn(move |request| respond(Arc::clone(&api), request));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

async fn respond(api: Api, request: Request<Incoming>) -> Result<server::Response> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes();
    let name = server::header_text(&head, &header::USER_AGENT).rsplit('/').next().unwrap_or_default();

    let reply = server::handle(&api, name, &head, &body).await;
    Ok(server::response(reply, |mut events| stream::poll_fn(move |context| events.poll_recv(context))))
}
