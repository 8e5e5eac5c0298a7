//! What `xebec changes` and `xebec undo` share: the flags that name a cluster and select changes, and requests to its journal.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use http::{Request, header::CONTENT_TYPE};
use jiff::{Timestamp, tz::TimeZone};
use kube::config::KubeConfigOptions;
use serde::{Serialize, de::DeserializeOwned};
use xebec_client::{ConnectOptions, Connection};
use xebec_journal_core::{Selection, documents::REASON_NO_JOURNAL, parse_time};

use crate::machine::{CONFIG_DIR, Machine};

/// The flags that say which cluster is asked, and as whom.
#[derive(Args)]
pub struct ClusterFlags {
    /// Path of the kubeconfig [default: $KUBECONFIG; else on a master its own credentials, and elsewhere ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Use the credentials of the master whose config.yaml and certificates are in this directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["kubeconfig", "context"])]
    config_dir: Option<PathBuf>,
}

impl ClusterFlags {
    /// Finds the credentials. The server is dialed by the first request.
    pub async fn connect(&self) -> Result<JournalClient> {
        if let Some(dir) = &self.config_dir {
            return JournalClient::of_master(dir).await;
        }

        let listed = env::var_os("KUBECONFIG").filter(|list| !list.is_empty()).map(PathBuf::from);
        if let Some(paths) = self.kubeconfig.clone().or(listed) {
            return JournalClient::of_kubeconfig(&paths, self.context.clone()).await;
        }

        // Only root can read it, and only on a master.
        let dir = Path::new(CONFIG_DIR);
        if self.context.is_none() && File::open(dir.join("pki/admin.key")).is_ok() {
            return JournalClient::of_master(dir).await;
        }

        let in_home = env::home_dir().unwrap_or_default().join(".kube/config");
        ensure!(
            in_home.exists(),
            "found no cluster: give --kubeconfig, set KUBECONFIG, or run this as root on a master"
        );
        JournalClient::of_kubeconfig(&in_home, self.context.clone()).await
    }
}

/// The flags that select changes.
#[derive(Args)]
pub struct SelectionFlags {
    /// One object, as deployment/web; short for --kind and --name
    #[arg(value_name = "KIND/NAME", conflicts_with_all = ["kind", "name"])]
    object: Option<String>,
    /// Changes from this time on: 14:00, 2026-01-05T14:00:00Z, or a time ago such as 2h or 3d
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Changes up to this time, in the forms of --since
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Changes in this namespace, and of the Namespace itself [default: the whole cluster]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Changes of this resource, named as for kubectl; after its CRD was deleted, as widgets.example.com
    #[arg(long, value_name = "KIND")]
    kind: Option<String>,
    /// Changes of objects with this name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Changes by this user, also while impersonating another
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The change with this ID, and what it caused
    #[arg(long, value_name = "ID")]
    change: Option<i64>,
}

impl SelectionFlags {
    /// The selection at this moment, with times of day in the local zone. A command calls it once, so that `2h` stays put.
    pub fn selection(&self) -> Result<Selection> {
        self.selection_at(Timestamp::now(), &TimeZone::system())
    }

    /// Whether the selection begins a time ago, and so moves on from one command to the next.
    pub fn is_relative(&self) -> bool {
        self.since.as_ref().is_some_and(|since| !since.contains([':', '-']))
    }

    fn selection_at(&self, now: Timestamp, zone: &TimeZone) -> Result<Selection> {
        let time = |text: &Option<String>| text.as_deref().map(|text| parse_time(text, now, zone)).transpose();
        let mut selection = Selection {
            since: time(&self.since)?,
            until: time(&self.until)?,
            namespace: self.namespace.clone(),
            kind: self.kind.clone(),
            name: self.name.clone(),
            user: self.user.clone(),
            change: self.change,
        };

        if let Some(object) = &self.object {
            let Some((kind, name)) = object.split_once('/').filter(|(_, name)| !name.contains('/')) else {
                bail!("{object:?} is not KIND/NAME, as deployment/web; --kind selects a resource, and -n a namespace");
            };
            selection.kind = Some(kind.to_owned());
            selection.name = Some(name.to_owned());
        }
        selection.validate()?;
        Ok(selection)
    }
}

/// A failure that the API server has responded with. Find it with `anyhow::Error::downcast_ref`.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Rejected {
    /// The HTTP status.
    pub code: u16,
    /// The `Status` reason.
    pub reason: String,
    message: String,
}

impl Rejected {
    fn of(status: &kube::core::Status, server: &str) -> Self {
        let mut rejected = Self { code: status.code, reason: status.reason.clone(), message: status.message.clone() };

        // A server that does not know the route speaks of a path, and names no resource.
        let is_about_path = status.details.as_ref().is_none_or(|details| details.kind.is_empty());
        if rejected.code == 404 && rejected.reason != REASON_NO_JOURNAL && is_about_path {
            rejected.message = format!(
                "{server} has no journal of changes: it runs an earlier release of Xebec, or another Kubernetes. The journal \
                 begins when the masters are upgraded"
            );
        } else if rejected.code == 403 && is_about_path {
            rejected.message += "; a server of an earlier release, which has no journal, says so too";
        }
        rejected
    }
}

/// A client of one cluster's journal.
pub struct JournalClient {
    client: kube::Client,
    /// Which server it asks, for messages and questions: `the API server at https://...`.
    pub server: String,
}

impl JournalClient {
    async fn of_master(dir: &Path) -> Result<Self> {
        let client = Machine::load_master(dir)?.client().await?;
        Ok(Self { client, server: "this master's API server".to_owned() })
    }

    async fn of_kubeconfig(paths: &Path, context: Option<String>) -> Result<Self> {
        let file = xebec_client::read_kubeconfig(paths)?;
        let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions { context, ..Default::default() })
            .await
            .with_context(|| format!("failed to use the kubeconfig {}", paths.display()))?;
        let server = format!("the API server at {}", config.cluster_url.to_string().trim_end_matches('/'));

        let options = ConnectOptions { component: "journal".into(), ..ConnectOptions::default() };
        Ok(Self { client: Connection::from_config(config, options)?.for_command().client()?, server })
    }

    /// The document at a path with its query.
    pub async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T> {
        self.send(Request::get(url).body(Vec::new())?).await
    }

    /// The response to a document.
    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        self.send(Request::post(path).header(CONTENT_TYPE, "application/json").body(serde_json::to_vec(body)?)?).await
    }

    async fn send<T: DeserializeOwned>(&self, request: Request<Vec<u8>>) -> Result<T> {
        match self.client.request_text(request).await {
            Ok(text) => serde_json::from_str(&text).with_context(|| format!("invalid response from {}", self.server)),
            Err(kube::Error::Api(status)) => Err(Rejected::of(&status, &self.server).into()),
            Err(error) => Err(error).with_context(|| format!("no response from {}", self.server)),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: SelectionFlags,
    }

    fn selected(line: &str) -> Result<Selection> {
        let flags = Line::try_parse_from(["changes"].into_iter().chain(line.split(' ')))?.flags;
        flags.selection_at("2026-01-05T14:30:00Z".parse()?, &TimeZone::UTC)
    }

    #[test]
    fn an_object_is_a_kind_and_a_name() {
        let expected = json!({"kind": "deploy", "name": "web", "namespace": "shop", "since": "2026-01-05T14:00:00Z"});
        assert_eq!(
            selected("deploy/web -n shop --since 14:00").unwrap(),
            serde_json::from_value::<Selection>(expected).unwrap()
        );
    }

    #[test]
    fn what_cannot_be_meant_is_rejected() {
        for line in ["deploy", "deploy/", "deploy/shop/web", "deploy/web --kind pods", "--namespace=", "--since soon"] {
            assert!(selected(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_server_that_does_not_know_the_route_is_told_from_one_without_a_journal() {
        let message = |reason: &str| {
            let status = json!({"code": 404, "reason": reason, "message": "its own words", "details": {}});
            Rejected::of(&serde_json::from_value(status).unwrap(), "the server").to_string()
        };
        assert!(message("NotFound").contains("earlier release"));
        assert_eq!(message(REASON_NO_JOURNAL), "its own words");
    }
}
