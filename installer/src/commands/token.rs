//! `xebec token`. A node's token is a Kubernetes bootstrap token; a master's is kept in the store, out of the API's reach.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand, ValueEnum};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Secret},
    rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding},
};
use kube::{
    Api, Client,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use rand::RngExt as _;
use serde_json::{from_value, json};
use xebec_client::{ConnectOptions, Connection};
use xebec_installer_core::args::{self, INHERITED_NETWORK};

use super::{Location, output::OutputFlags, prepared::Prepare};
use crate::endpoint::Endpoint;
use crate::machine::{
    Machine,
    keys::{Keys, active_ca, hash},
    records::{MASTER_TOKENS_PREFIX, MasterToken},
    store_client::StoreClient,
};

/// The ConfigMap in `kube-system` from which a joining node reads the `cluster` section of the configuration.
pub(super) const CLUSTER_CONFIG_MAP: &str = "xebec-cluster";
/// The extra group of every bootstrap token created here.
const GROUP: &str = "system:bootstrappers:xebec:default-node-token";
const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Characters of a token: see `BootstrapTokenPattern`.
const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;
const ID_TAKEN: &str = "the random ID is taken; try again";

/// Flags of `xebec token`.
#[derive(Args)]
pub struct Token {
    #[command(flatten)]
    location: Location,
    /// Path of an administrator's kubeconfig [default on a master: its own]
    #[arg(long, global = true, env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Create a token and print it
    Create {
        /// On a master: print the `xebec join` command for this role, not a bare bootstrap token for `xebec node`
        #[arg(long, value_enum)]
        role: Option<JoinRole>,
        /// Lifetime of the token, in hours [default: 24, and 2 for a master]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        ttl_hours: Option<u32>,
        /// DNS name or load balancer by which the token names the cluster; it must be in cluster.tlsSANs [default: the masters' addresses]
        #[arg(long, value_name = "HOST[:PORT]", requires = "role")]
        server: Option<Endpoint>,
    },
    /// On any machine: write the CA and the tokens of a new cluster, with which all its machines can be set up at once
    Prepare(Prepare),
    /// On a master: list the tokens, without their secrets
    List(OutputFlags),
    /// On a master: delete a token
    Delete {
        /// The token's ID: its first six characters
        id: String,
    },
}

/// What a machine joins as.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum JoinRole {
    Node,
    Master,
}

impl JoinRole {
    pub fn default_ttl_hours(self) -> u32 {
        if self == Self::Master { 2 } else { 24 }
    }
}

/// `ID.SECRET@MASTER,.../CA-HASH`
#[derive(Clone)]
pub(super) struct JoinToken {
    pub id: String,
    pub secret: String,
    pub masters: Vec<Endpoint>,
    pub ca_hash: String,
}

impl JoinToken {
    pub fn generate(masters: Vec<Endpoint>, ca_hash: String) -> Self {
        Self { id: random(ID_LENGTH), secret: random(SECRET_LENGTH), masters, ca_hash }
    }

    pub fn bootstrap_token(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    pub fn text(&self) -> String {
        let masters: Vec<_> = self.masters.iter().map(Endpoint::to_string).collect();
        format!("{}@{}/{}", self.bootstrap_token(), masters.join(","), self.ca_hash)
    }

    pub fn command(&self, role: JoinRole) -> String {
        let flag = if role == JoinRole::Master { "--role master " } else { "" };
        format!("xebec join {flag}{}", self.text())
    }
}

impl FromStr for JoinToken {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (credential, rest) = text.trim().split_once('@')?;
            let (id, secret) = credential.split_once('.')?;
            let (masters, ca_hash) = rest.split_once('/')?;
            let masters = masters.split(',').map(|master| master.parse().ok()).collect::<Option<_>>()?;
            let is_whole = (id.len(), secret.len(), ca_hash.len()) == (ID_LENGTH, SECRET_LENGTH, 64);
            is_whole.then(|| Self { id: id.into(), secret: secret.into(), masters, ca_hash: ca_hash.into() })
        };

        parse().context(
            "the token is not of the form ID.SECRET@MASTER/CA-HASH; create one with `xebec token create --role ROLE`",
        )
    }
}

impl Token {
    /// Runs the command.
    ///
    /// # Errors
    /// The cluster cannot be reached, or there is no such token.
    pub async fn run(self) -> Result<()> {
        let master = || Machine::load_master(&self.location.config_dir);
        match self.action {
            Action::Create { role: Some(role), ttl_hours, server } => {
                let ttl_hours = ttl_hours.unwrap_or(role.default_ttl_hours());
                outln!("{}", create_for(&master()?, role, ttl_hours, server.as_ref()).await?.command(role));
            }
            Action::Create { role: None, ttl_hours, .. } => {
                let client = match &self.kubeconfig {
                    Some(path) => client_of(path).await?,
                    None => master().context("pass --kubeconfig")?.client().await?,
                };

                let id = random(ID_LENGTH);
                let secret = random(SECRET_LENGTH);
                let expires = expiry(ttl_hours.unwrap_or(JoinRole::Node.default_ttl_hours()))?;
                ensure!(create_bootstrap(&client, &id, &secret, expires).await?, ID_TAKEN);
                outln!("{id}.{secret}");
            }
            Action::Prepare(flags) => flags.run()?,
            Action::List(output) => list(&master()?, output).await?,
            Action::Delete { id } => delete(&master()?, id.split('.').next().unwrap_or_default()).await?,
        }
        Ok(())
    }
}

async fn client_of(kubeconfig: &Path) -> Result<Client> {
    let options =
        ConnectOptions { kubeconfig: Some(kubeconfig.to_owned()), component: "token".into(), ..Default::default() };
    Ok(Connection::open(options).await?.for_command().client()?)
}

fn expiry(ttl_hours: u32) -> Result<Timestamp> {
    Timestamp::now().checked_add(SignedDuration::from_hours(ttl_hours.into())).context("--ttl-hours is too large")
}

pub(super) async fn create_for(
    machine: &Machine,
    role: JoinRole,
    ttl_hours: u32,
    server: Option<&Endpoint>,
) -> Result<JoinToken> {
    if let Some(server) = server {
        server.require_certified(machine)?;
    }

    let mut masters = vec![machine.installation.address];
    let members = StoreClient::local(machine)?.members().await?;
    let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.address);
    masters.extend(voters.filter(|address| *address != machine.installation.address));

    let masters = match server {
        Some(server) => vec![server.clone()],
        None => masters.into_iter().map(Endpoint::from).collect(),
    };

    let token = JoinToken::generate(masters, active_ca(machine)?.key_hash);
    ensure!(register(machine, role, &token, ttl_hours).await?, ID_TAKEN);
    Ok(token)
}

/// Makes a token valid. Returns whether its ID was free; if not, nothing is changed.
pub(super) async fn register(machine: &Machine, role: JoinRole, token: &JoinToken, ttl_hours: u32) -> Result<bool> {
    let expires = expiry(ttl_hours)?;
    if role == JoinRole::Node {
        let client = machine.client().await?;
        publish_cluster_config(machine, &client).await?;
        return create_bootstrap(&client, &token.id, &token.secret, expires).await;
    }

    let store = StoreClient::local(machine)?;
    let record = serde_json::to_vec(&MasterToken { secret_hash: hash(&token.secret), expires, used_by: None })?;
    let lease = store.grant_lease(i64::from(ttl_hours) * 3600).await?;
    store.compare_and_put(&format!("{MASTER_TOKENS_PREFIX}{}", token.id), 0, record, lease).await
}

async fn create_bootstrap(client: &Client, id: &str, secret: &str, expires: Timestamp) -> Result<bool> {
    // The bindings that kubeadm makes: a token may request a certificate and gets it, and a node may renew its own.
    let bindings = [
        ("xebec:kubelet-bootstrap", "system:node-bootstrapper", GROUP),
        ("xebec:node-autoapprove-bootstrap", "system:certificates.k8s.io:certificatesigningrequests:nodeclient", GROUP),
        (
            "xebec:node-autoapprove-certificate-rotation",
            "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
            "system:nodes",
        ),
    ];
    for (name, role, group) in bindings {
        let binding = from_value(binding(name, "ClusterRole", role, group))?;
        created(Api::<ClusterRoleBinding>::all(client.clone()).create(&PostParams::default(), &binding).await)
            .with_context(|| format!("failed to bind {role}"))?;
    }

    let data = json!({
        "token-id": id, "token-secret": secret, "expiration": format!("{expires:.0}"), "auth-extra-groups": GROUP,
        "usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true",
    });
    let object = from_value(
        json!({"metadata": {"name": format!("bootstrap-token-{id}")}, "type": SECRET_TYPE, "stringData": data}),
    )?;
    match secrets(client.clone()).create(&PostParams::default(), &object).await {
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(false),
        created => created.context("failed to store the token").map(|_| true),
    }
}

async fn publish_cluster_config(machine: &Machine, client: &Client) -> Result<()> {
    let_tokens_read_nodes(machine).await?;

    let name = CLUSTER_CONFIG_MAP;
    let running = machine.running_config()?;
    let has = |arg: &&str| running.args.node.iter().any(|own| args::split(own) == args::split(arg));
    let data = json!({
        "cluster": json!(running)["cluster"].to_string(),
        "fingerprint": Keys::load(machine)?.fingerprint(),
        "nodeArgs": INHERITED_NETWORK.into_iter().filter(has).collect::<Vec<_>>().join(" "),
    });

    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});
    let apply = PatchParams::apply("xebec").force();
    Api::<ConfigMap>::namespaced(client.clone(), "kube-system").patch(name, &apply, &Patch::Apply(config_map)).await?;

    // Nodes follow the CA bundle during a rotation.
    for (name, config_map, group) in [(name, name, GROUP), ("xebec-root-ca", "kube-root-ca.crt", "system:nodes")] {
        let verbs = ["get", "watch"];
        let rules =
            json!([{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [config_map], "verbs": verbs}]);
        let role = from_value(json!({"metadata": {"name": name}, "rules": rules}))?;
        let post = PostParams::default();
        created(Api::<Role>::namespaced(client.clone(), "kube-system").create(&post, &role).await)?;

        let binding = from_value(binding(name, "Role", name, group))?;
        created(Api::<RoleBinding>::namespaced(client.clone(), "kube-system").create(&post, &binding).await)?;
    }
    Ok(())
}

/// As with kubeadm, so that `join` can see whether its name is taken.
pub(crate) async fn let_tokens_read_nodes(machine: &Machine) -> Result<()> {
    const NAME: &str = "xebec:get-nodes";
    let client = machine.client().await?;
    let rules = json!([{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]);

    let role = from_value(json!({"metadata": {"name": NAME}, "rules": rules}))?;
    created(Api::<ClusterRole>::all(client.clone()).create(&PostParams::default(), &role).await)?;
    let binding = from_value(binding(NAME, "ClusterRole", NAME, GROUP))?;
    created(Api::<ClusterRoleBinding>::all(client).create(&PostParams::default(), &binding).await)
}

fn binding(name: &str, role_kind: &str, role: &str, group: &str) -> serde_json::Value {
    let rbac = "rbac.authorization.k8s.io";
    json!({"metadata": {"name": name}, "roleRef": {"apiGroup": rbac, "kind": role_kind, "name": role},
        "subjects": [{"apiGroup": rbac, "kind": "Group", "name": group}]})
}

/// An object that exists already counts as created.
fn created<T>(result: kube::Result<T>) -> Result<()> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        other => Ok(other.map(drop)?),
    }
}

fn secrets(client: Client) -> Api<Secret> {
    Api::namespaced(client, "kube-system")
}

async fn list(machine: &Machine, output: OutputFlags) -> Result<()> {
    let masters = StoreClient::local(machine)?.list::<MasterToken>(MASTER_TOKENS_PREFIX).await?.into_iter();
    let masters = masters.map(|(id, token)| {
        let used_by = token.used_by.map(|(name, _)| name);
        json!({"id": id, "role": "master", "expires": format!("{:.0}", token.expires), "usedBy": used_by})
    });

    let nodes =
        secrets(machine.client().await?).list(&ListParams::default().fields(&format!("type={SECRET_TYPE}"))).await?;
    let nodes = nodes.into_iter().map(|secret| {
        let data = secret.data.unwrap_or_default();
        let field = |key: &str| {
            data.get(key).map_or("never".into(), |value| String::from_utf8_lossy(&value.0).escape_debug().to_string())
        };
        json!({"id": field("token-id"), "role": "node", "expires": field("expiration"), "usedBy": null})
    });

    let items: Vec<_> = masters.chain(nodes).collect();
    output.print_items([("ID", "id"), ("ROLE", "role"), ("EXPIRES", "expires"), ("USED BY", "usedBy")], &items);
    Ok(())
}

async fn delete(machine: &Machine, id: &str) -> Result<()> {
    ensure!(
        id.len() == ID_LENGTH && id.bytes().all(|byte| ALPHABET.contains(&byte)),
        "a token's ID is six letters and digits"
    );
    if !StoreClient::local(machine)?.delete(&format!("{MASTER_TOKENS_PREFIX}{id}")).await? {
        let deleted =
            secrets(machine.client().await?).delete(&format!("bootstrap-token-{id}"), &DeleteParams::default()).await;
        deleted.with_context(|| format!("failed to delete token {id}"))?;
    }
    outln!("token {id} deleted");
    Ok(())
}

fn random(length: usize) -> String {
    let mut random = rand::rng();
    (0..length).map(|_| char::from(ALPHABET[random.random_range(0..ALPHABET.len())])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_token_is_read_back_and_a_cut_one_is_rejected_without_echo() {
        let text = format!("abcdef.0123456789abcdef@192.0.2.1,2001:db8::1,api.example.com:443/{}", "0f".repeat(32));
        assert_eq!(
            text.parse::<JoinToken>().unwrap().command(JoinRole::Master),
            format!("xebec join --role master {text}")
        );
        for cut in [&text[..23], &text[..text.len() - 1], &text[1..]] {
            assert!(!cut.parse::<JoinToken>().err().unwrap().to_string().contains("0123456789"));
        }
    }
}
