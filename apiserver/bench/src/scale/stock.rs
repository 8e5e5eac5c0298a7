//! Masters of etcd and stock Kubernetes, laid out as by kubeadm, and what Xebec's nodes need of them.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use xebec_api::meta;

use super::{
    cluster::{RBAC, STALL_MAX},
    masters::{CLUSTER_CIDR, Master, url},
};
use crate::{
    api::{Api, JSON, until},
    compare::side::Programs,
    credentials::Credentials,
    objects::{cluster_role_binding, named},
    processes::Process,
};

const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// The default rate limits would be all that is measured. With the default Lease, a leader that waits for a CPU exits.
const CONTROL_LOOP_ARGUMENTS: [&str; 5] = [
    "--secure-port=0",
    "--kube-api-qps=500",
    "--kube-api-burst=500",
    "--leader-elect-lease-duration=120s",
    "--leader-elect-renew-deadline=100s",
];

pub fn start(
    programs: Programs<'_>,
    masters: &mut [Master],
    members: &str,
    dir: &Path,
    credentials: &Credentials,
) -> Result<()> {
    // A joining node looks for the CA in the server's chain.
    let mut chain = fs::read(credentials.file("apiserver.crt"))?;
    chain.extend(fs::read(credentials.file("ca.crt"))?);
    fs::write(credentials.file("apiserver.crt"), chain)?;

    let first = url(masters[0].api_port);
    let scheduler_config = credentials.kubeconfig(&first, "system:kube-scheduler", "bench")?;
    let controllers_config = credentials.kubeconfig(&first, "system:kube-controller-manager", "bench")?;

    for master in masters {
        let mut scheduler = programs.command("scheduler", &[("kubeconfig", &scheduler_config)]);
        let mut controllers = controller_manager(programs, &controllers_config, dir, credentials);
        for command in [&mut scheduler, &mut controllers] {
            command.args(CONTROL_LOOP_ARGUMENTS).arg(format!("--master={}", url(master.api_port)));
        }

        let commands = [
            ("etcd", etcd(programs, master, members, credentials)),
            ("apiserver", apiserver(programs, master, credentials)),
            ("scheduler", scheduler),
            ("controller-manager", controllers),
        ];
        for (component, mut command) in commands {
            master.processes.push(Process::start(dir, &format!("{}-{component}", master.name), &mut command)?);
        }
    }
    Ok(())
}

fn etcd(programs: Programs<'_>, master: &Master, members: &str, credentials: &Credentials) -> Command {
    programs.command(
        "store",
        &[
            ("name", &master.name),
            ("data-dir", &master.data_dir.display().to_string()),
            ("listen-client-urls", &url(master.store_port)),
            ("advertise-client-urls", &url(master.store_port)),
            ("listen-peer-urls", &url(master.peer_port)),
            ("initial-advertise-peer-urls", &url(master.peer_port)),
            ("initial-cluster", members),
            ("cert-file", &credentials.file("etcd/server.crt")),
            ("key-file", &credentials.file("etcd/server.key")),
            ("trusted-ca-file", &credentials.file("etcd/ca.crt")),
            ("client-cert-auth", "true"),
            ("peer-cert-file", &credentials.file("etcd/peer.crt")),
            ("peer-key-file", &credentials.file("etcd/peer.key")),
            ("peer-trusted-ca-file", &credentials.file("etcd/ca.crt")),
            ("peer-client-cert-auth", "true"),
        ],
    )
}

fn apiserver(programs: Programs<'_>, master: &Master, credentials: &Credentials) -> Command {
    let mut command = programs.apiserver(credentials, master.api_port, &url(master.store_port));
    command.arg("--etcd-cafile").arg(credentials.file("etcd/ca.crt"));
    command.arg("--etcd-certfile").arg(credentials.file("apiserver-etcd-client.crt"));
    command.arg("--etcd-keyfile").arg(credentials.file("apiserver-etcd-client.key"));
    command.arg("--enable-bootstrap-token-auth");
    command
}

fn controller_manager(programs: Programs<'_>, kubeconfig: &str, dir: &Path, credentials: &Credentials) -> Command {
    programs.command(
        "controller-manager",
        &[
            ("kubeconfig", kubeconfig),
            ("use-service-account-credentials", "true"),
            ("service-account-private-key-file", &credentials.file("sa.key")),
            ("root-ca-file", &credentials.file("ca.crt")),
            ("cluster-signing-cert-file", &credentials.file("ca.crt")),
            ("cluster-signing-key-file", &credentials.file("ca.key")),
            ("allocate-node-cidrs", "true"),
            ("cluster-cidr", CLUSTER_CIDR),
            // It creates this directory, by default below /usr.
            ("flex-volume-plugin-dir", &dir.join("volume-plugins").display().to_string()),
        ],
    )
}

/// Lets nodes watch what kube-proxy may, and the resolved NetworkPolicies.
pub async fn authorize_nodes(api: &Api) -> Result<()> {
    let binding = cluster_role_binding("system:node-proxier", "system:nodes");
    api.create(&format!("{RBAC}/clusterrolebindings"), binding).await?;

    let namespace = xebec_api::typed::network_policy::NAMESPACE;
    api.create("/api/v1/namespaces", named("v1", "Namespace", namespace).to_string()).await?;

    let mut binding = named("rbac.authorization.k8s.io/v1", "RoleBinding", "nodes");
    binding["subjects"] = json!([{"kind": "Group", "name": "system:nodes"}]);
    binding["roleRef"] = json!({"kind": "ClusterRole", "name": "system:aggregate-to-view"});
    api.create(&format!("{RBAC}/namespaces/{namespace}/rolebindings"), binding.to_string()).await
}

/// Approves the nodes' serving certificates. No stock controller does, and nodes that wait for one would add to the idle load.
pub async fn approve_serving_certificates(api: &Api, nodes: usize) -> Result<()> {
    let approve = async || {
        let list = api.get(&format!("{CSRS}?fieldSelector=spec.signerName%3Dkubernetes.io/kubelet-serving")).await?;
        let requests = meta::list_at(&list, &["items"]);

        for request in requests.iter().filter(|request| request["status"]["conditions"].is_null()) {
            let mut approved = request.clone();
            approved["status"]["conditions"] = json!([{"type": "Approved", "status": "True"}]);
            let path = format!("{CSRS}/{}/approval", meta::name(request));
            api.write(Method::PUT, &path, JSON, approved.to_string()).await?;
        }

        ensure!(requests.len() >= nodes, "only {} nodes have requested one", requests.len());
        Ok(())
    };
    until("the serving certificates are approved", STALL_MAX, approve).await
}
