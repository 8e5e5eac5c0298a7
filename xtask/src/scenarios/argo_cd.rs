//! Argo CD in core mode, from conda-forge: its controller, its repository server and Redis are processes of the workstation, and
//! read a local Git repository.

use anyhow::Result;

use super::workstation::Workstation;
use crate::conformance::{cluster::Background, programs};

/// The controller's user.
pub const USER: &str = "system:serviceaccount:argocd:argocd-application-controller";

/// The controller's kubeconfig, with the token of its ServiceAccount.
const KUBECONFIG: &str = r#"
    kubectl -n argocd create secret generic argocd-secret --from-literal=server.secretkey=$(openssl rand -hex 16)
    token=$(kubectl -n argocd create token argocd-application-controller --duration=1h)
    mkdir -p argocd/tmp; cp $KUBECONFIG argocd/kubeconfig; export KUBECONFIG=$HOME/argocd/kubeconfig
    kubectl config set-credentials argocd --token=$token
    kubectl config set-context --current --user=argocd --namespace=argocd"#;
/// With `ARGOCD_FAKE_IN_CLUSTER`, the cluster `kubernetes.default.svc` is that of the kubeconfig.
const ENVIRONMENT: &str = "cd argocd; export KUBECONFIG=$PWD/kubeconfig TMPDIR=$PWD/tmp ARGOCD_FAKE_IN_CLUSTER=true
    export ARGOCD_GPG_ENABLED=false ARGOCD_TLS_DATA_PATH=$PWD ARGOCD_SSH_DATA_PATH=$PWD ARGOCD_PLUGINSOCKFILEPATH=$PWD";
const GIT: &str = "git -C repository -c user.name=developer -c user.email=developer@example.com";

/// Its processes end when this is dropped.
pub struct ArgoCd<'a> {
    workstation: &'a Workstation,
    _servers: [Background; 3],
}

impl<'a> ArgoCd<'a> {
    /// Starts it, with an empty repository in `./repository`.
    pub fn start(workstation: &'a Workstation) -> Result<Self> {
        workstation.install("argocd", &programs::argo_cd()?)?;
        workstation.install("redis-server", &programs::redis()?)?;

        workstation.write("argo-cd.yaml", include_str!("argo-cd.yaml"))?;
        // The project can be created once its CRD is served.
        workstation.eventually("kubectl apply -f argo-cd.yaml")?;
        workstation.script(KUBECONFIG)?;
        workstation.script("git init --quiet --initial-branch=main repository")?;

        let server = |name: &str, flags: &str| {
            let command =
                format!("{ENVIRONMENT} ARGOCD_BINARY_NAME={name}; exec argocd --redis 127.0.0.1:6379 {flags}");
            workstation.start(name, &command)
        };
        let redis = workstation.start("redis", "exec redis-server --bind 127.0.0.1 --save ''")?;
        let repository_server = server("argocd-repo-server", "--address 127.0.0.1 --metrics-address 127.0.0.1")?;
        workstation.eventually("curl -sSf http://127.0.0.1:8084/healthz")?;
        let controller = server("argocd-application-controller", "--repo-server 127.0.0.1:8081")?;

        Ok(Self { workstation, _servers: [controller, repository_server, redis] })
    }

    /// Commits the repository's files as they are.
    pub fn commit(&self, message: &str) -> Result<()> {
        self.workstation.script(&format!("{GIT} add --all; {GIT} commit --quiet --message '{message}'")).map(drop)
    }

    /// An application that syncs and prunes the repository's directory `name` in the namespace `name`.
    pub fn create_application(&self, name: &str) -> Result<()> {
        let manifest = format!(
            "apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {{name: {name}, namespace: argocd}}
spec:
  project: default
  source: {{repoURL: 'file://{}/repository', targetRevision: main, path: {name}, directory: {{recurse: true}}}}
  destination: {{server: 'https://kubernetes.default.svc', namespace: {name}}}
  syncPolicy: {{automated: {{prune: true}}}}\n",
            self.workstation.dir.display()
        );
        self.workstation.write("application.yaml", &manifest)?;
        self.workstation
            .script(&format!("kubectl create namespace {name}; kubectl create -f application.yaml"))
            .map(drop)
    }

    /// Turns the automated sync off, or on again.
    pub fn set_suspended(&self, application: &str, is_suspended: bool) -> Result<()> {
        let automated = if is_suspended { "null" } else { "{prune: true}" };
        let patch = format!("spec: {{syncPolicy: {{automated: {automated}}}}}");
        self.workstation
            .script(&format!("kubectl -n argocd patch application {application} --type=merge -p '{patch}'"))
            .map(drop)
    }

    /// Waits until the application is in sync with the last commit. The controller would look for that only every three minutes.
    pub fn wait_until_synced(&self, application: &str) -> Result<()> {
        let check = format!(
            r#"status=$(kubectl -n argocd get application {application} -o jsonpath='{{.status.sync.status}} {{.status.sync.revision}}')
               test "$status" = "Synced $({GIT} rev-parse HEAD)" && exit
               kubectl -n argocd annotate --overwrite application {application} argocd.argoproj.io/refresh=normal >/dev/null
               kubectl -n argocd get application {application} -o jsonpath='{{.status}}'; exit 1"#
        );
        self.workstation.eventually(&check).map(drop)
    }
}
