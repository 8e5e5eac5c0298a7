//! The status of each path, for clients that may `get` one subresource of Nodes each, and for clients without valid credentials.

use anyhow::{Result, ensure};
use serde_json::json;
use xebec_machine::shell;

use super::POD;
use crate::{
    api::{self, Api, text},
    node::Node,
    snapshot::Snapshot,
};

const RBAC: &str = "rbac.authorization.k8s.io/v1";
/// `status` opens nothing here.
const SUBRESOURCES: &str = "checkpoint configz healthz log metrics pods proxy stats status statusz";
const PATHS: &str = "absent configz containerLogs/default/POD/main?tailLines=1 containerLogs/default/POD/absent \
    containerLogs/default/absent/main debug/pprof/ exec/default/absent/main?output=1 flagz healthz healthz/ping healthz/syncloop \
    logs/ logs/pods/ logs/absent metrics metrics/cadvisor metrics/probes metrics/resource metrics/slis pods \
    runningpods/ stats/summary stats/absent statusz";

pub(super) struct Client {
    name: &'static str,
    token: Option<String>,
}

pub(super) async fn create_clients(api: &Api) -> Result<Vec<Client>> {
    let mut clients =
        vec![Client { name: "anonymous", token: None }, Client { name: "invalid", token: Some("invalid".into()) }];
    for subresource in SUBRESOURCES.split(' ') {
        let name = format!("parity-{subresource}");
        let rule = json!({"apiGroups": [""], "resources": [format!("nodes/{subresource}")], "verbs": ["get"]});
        let binding = json!({
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": name}],
        });
        api.apply(&api::object("v1", "ServiceAccount", &name, json!({}))).await?;
        api.apply(&api::object(RBAC, "ClusterRole", &name, json!({"rules": [rule]}))).await?;
        api.apply(&api::object(RBAC, "ClusterRoleBinding", &name, binding)).await?;

        let issued = api.create(&api::path(&format!("serviceaccounts/{name}/token")), &json!({"spec": {}})).await?;
        clients.push(Client { name: subresource, token: Some(text(&issued["status"]["token"]).to_owned()) });
    }
    Ok(clients)
}

pub(super) fn observe(node: &Node, clients: &[Client]) -> Result<Snapshot> {
    let paths: Vec<&str> = PATHS.split_whitespace().collect();
    let mut requests = format!("cacert = {}\n", node.host.dir.join("data/pki/ca.crt").display());
    for path in &paths {
        let path = path.replace("POD", &node.name_for(POD));
        requests += &format!("url = https://{}:10250/{path}\noutput = /dev/null\n", node.host.address);
    }

    let mut snapshot = Snapshot::default();
    for Client { name, token } in clients {
        // As curl's input, since a command line is visible to all users.
        let header = token.as_ref().map(|token| format!("oauth2-bearer = {token}\n")).unwrap_or_default();
        let arguments = ["-sS", "--noproxy", "*", "--max-time", "30", "--write-out", "%{http_code}\n", "--config", "-"];
        let codes = shell::run_with_input("curl", &arguments, &(header + &requests))?;

        ensure!(codes.lines().count() == paths.len(), "curl has printed {codes:?}");
        for (path, code) in paths.iter().zip(codes.lines()) {
            snapshot.add(format!("access./{path}[{name}]"), code);
        }
    }
    Ok(snapshot)
}
