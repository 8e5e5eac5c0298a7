//! One store member and one API server, of either side.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use xebec_api::Release;
use xebec_client::Connection;

use super::{Figure, Measured};
use crate::{
    api::{Api, until},
    credentials::{Credentials, connect},
    load::{Length, drive},
    objects::named,
    processes::{Process, command, cpu_time, settle},
    version,
};

/// Requests in flight.
pub const CLIENTS: usize = 32;
/// Connections that the clients share.
const CONNECTIONS: usize = 4;
pub const PODS: &str = "/api/v1/namespaces/bench/pods";

/// A side's programs, and the Kubernetes version that they serve.
#[derive(Clone, Copy)]
pub enum Programs<'a> {
    Stock { etcd: &'a Path, kubernetes: &'a Path, release: Release },
    Xebec(&'a Path, Release),
}

impl Programs<'_> {
    fn name(self) -> &'static str {
        if matches!(self, Self::Xebec(..)) { "xebec" } else { "stock" }
    }

    pub fn release(self) -> Release {
        match self {
            Self::Stock { release, .. } | Self::Xebec(_, release) => release,
        }
    }

    /// The command of a component, such as `store`, `apiserver` or `scheduler`.
    pub fn command(self, component: &str, flags: &[(&str, &str)]) -> Command {
        match self {
            Self::Xebec(xebec, release) => {
                // Unlike the flag, the variable does not stop a build that knows no versions.
                let mut ours = command(xebec, Some(component), flags);
                ours.env("XEBEC_INITIAL_KUBERNETES_VERSION", release.to_string());
                ours
            }
            Self::Stock { etcd, .. } if component == "store" => command(etcd, None, flags),
            Self::Stock { kubernetes, release, .. } => {
                let mut stock = command(kubernetes.join(format!("kube-{component}")), None, flags);
                stock.arg(format!("--emulated-version={release}"));
                stock
            }
        }
    }

    pub fn apiserver(self, credentials: &Credentials, port: u16, store_urls: &str) -> Command {
        let mut command = self.command(
            "apiserver",
            &[
                ("etcd-servers", store_urls),
                ("bind-address", "127.0.0.1"),
                ("advertise-address", "127.0.0.1"),
                ("secure-port", &port.to_string()),
                ("tls-cert-file", &credentials.file("apiserver.crt")),
                ("tls-private-key-file", &credentials.file("apiserver.key")),
                ("client-ca-file", &credentials.file("ca.crt")),
                ("service-account-issuer", "https://kubernetes.default.svc.cluster.local"),
                ("service-account-key-file", &credentials.file("sa.pub")),
                ("service-account-signing-key-file", &credentials.file("sa.key")),
                ("service-cluster-ip-range", "10.96.0.0/16"),
                ("authorization-mode", "Node,RBAC"),
                ("enable-admission-plugins", "NodeRestriction"),
            ],
        );

        if matches!(self, Self::Stock { .. }) {
            // It refuses to publish a loopback address.
            command.arg("--endpoint-reconciler-type=none");
        }
        command
    }
}

pub struct Side<'a> {
    programs: Programs<'a>,
    pub processes: Vec<Process>,
    pub connection: Connection,
    apis: Vec<Api>,
    pub kubeconfig: String,
    logs: PathBuf,
    _data: TempDir,
}

impl<'a> Side<'a> {
    pub async fn start(programs: Programs<'a>, dir: &Path, credentials: &Credentials) -> Result<Self> {
        Self::start_with(programs, dir, credentials, &[]).await
    }

    /// Starts a side whose API server has more `flags`.
    pub async fn start_with(
        programs: Programs<'a>,
        dir: &Path,
        credentials: &Credentials,
        flags: &[String],
    ) -> Result<Self> {
        let ports = xebec_machine::free_ports(3);
        let kubeconfig =
            credentials.kubeconfig(&format!("https://127.0.0.1:{}", ports[0]), "admin", "system:masters")?;
        let connection = connect(&kubeconfig, &[]).await?;
        let apis = (0..CONNECTIONS).map(|_| connection.separate().client().map(Api)).collect::<Result<_, _>>()?;

        let data = tempfile::tempdir_in(dir)?;
        let data_dir = data.path().display().to_string();
        let mut side =
            Self { programs, processes: Vec::new(), connection, apis, kubeconfig, logs: dir.to_owned(), _data: data };

        let [client, peer] = [ports[1], ports[2]].map(|port| format!("http://127.0.0.1:{port}"));
        side.spawn(
            "store",
            &[
                ("name", "bench"),
                ("data-dir", &data_dir),
                ("listen-client-urls", &client),
                ("advertise-client-urls", &client),
                ("listen-peer-urls", &peer),
                ("initial-advertise-peer-urls", &peer),
                ("initial-cluster", &format!("bench={peer}")),
            ],
        )?;

        let mut apiserver = programs.apiserver(credentials, ports[0], &client);
        side.start_process("apiserver", apiserver.args(flags))?;

        side.prepare().await?;
        Ok(side)
    }

    async fn prepare(&self) -> Result<()> {
        for api in &self.apis {
            api.until_ready().await?;
        }

        let api = self.api(0);
        version::require(api, self.programs.release()).await?;

        for namespace in ["bench", "watched"] {
            api.create("/api/v1/namespaces", named("v1", "Namespace", namespace).to_string()).await?;
            let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
            api.create(&accounts, named("v1", "ServiceAccount", "default").to_string()).await?;
        }

        // Xebec starts a watch cache at its first use; in a cluster these run.
        for collection in ["api/v1/pods", "apis/apps/v1/deployments", "apis/coordination.k8s.io/v1/leases"] {
            let list = async || api.get(&format!("/{collection}?resourceVersion=0")).await;
            until("a watch cache is filled", Duration::from_secs(30), list).await?;
        }
        Ok(())
    }

    fn spawn(&mut self, component: &str, flags: &[(&str, &str)]) -> Result<()> {
        let mut command = self.programs.command(component, flags);
        self.start_process(component, &mut command)
    }

    fn start_process(&mut self, component: &str, command: &mut Command) -> Result<()> {
        let name = format!("{}-{component}", self.programs.name());
        self.processes.push(Process::start(&self.logs, &name, command)?);
        Ok(())
    }

    pub fn start_scheduler(&mut self) -> Result<()> {
        let kubeconfig = self.kubeconfig.clone();
        let health = format!("127.0.0.1:{}", xebec_machine::free_ports(1)[0]);
        let mut flags = vec![("kubeconfig", kubeconfig.as_str())];
        match self.programs {
            Programs::Xebec(..) => flags.push(("health-address", &health)),
            // Its default of 50 requests a second would be all that is measured.
            Programs::Stock { .. } => {
                flags.extend([("secure-port", "0"), ("kube-api-qps", "5000"), ("kube-api-burst", "5000")]);
            }
        }
        self.spawn("scheduler", &flags)
    }

    /// Stops the processes, clients before their servers.
    pub async fn stop(mut self) -> Result<()> {
        while let Some(process) = self.processes.pop() {
            process.stop().await?;
        }
        Ok(())
    }

    pub fn api(&self, client: usize) -> &Api {
        &self.apis[client % self.apis.len()]
    }

    /// Measures `work`, which returns its number of operations. CPU time counts until the servers are idle again, for at
    /// most a second.
    pub(super) async fn time(&self, name: &'static str, work: impl Future<Output = Result<usize>>) -> Result<Figure> {
        let cpu_before = cpu_time(&self.processes)?;
        let started = Instant::now();
        let operations = work.await?;
        let elapsed = started.elapsed();
        ensure!(operations > 0, "{name}: no operation completed");

        settle(&self.processes, Duration::from_secs(1)).await?;
        let cpu_each = (cpu_time(&self.processes)? - cpu_before).div_f64(operations as f64);
        let per_second = operations as f64 / elapsed.as_secs_f64();

        eprintln!("{}: {name}: {per_second:.1} a second, {cpu_each:.1?} of CPU each", self.programs.name());
        Ok(Figure { name, value: Measured::Throughput { per_second, cpu_each } })
    }

    /// Measures a load of requests.
    pub(super) async fn load(
        &self,
        name: &'static str,
        (clients, length): (usize, Length),
        request: impl AsyncFn(usize, usize) -> Result<()>,
    ) -> Result<Figure> {
        settle(&self.processes, Duration::from_secs(2)).await?;
        self.time(name, async { Ok(drive(clients, length, request).await?.len()) }).await
    }
}
