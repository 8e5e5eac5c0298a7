//! Who has used an API version that a served release deprecates, since this server started.

use crate::registry::ServedResource;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use xebec_api::Release;
use xebec_apiserver_core::{User, warnings};

/// Beyond this, the client that has been silent for longest is forgotten.
const CLIENTS_MAX: usize = 256;
/// Of a user's name or a user agent.
const TEXT_BYTES_MAX: usize = 128;
/// Xebec's own: they keep Endpoints, or follow discovery and so use every API that is served.
const CONTROLLERS: [&str; 6] = [
    "system:kube-controller-manager",
    "system:serviceaccount:kube-system:endpoint-controller",
    "system:serviceaccount:kube-system:endpointslicemirroring-controller",
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
    "system:serviceaccount:kube-system:resourcequota-controller",
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Client {
    api: String,
    deprecated_in: Release,
    user: String,
    user_agent: String,
}

/// The time of each client's last request.
#[derive(Default)]
pub struct DeprecatedUse(Mutex<BTreeMap<Client, jiff::Timestamp>>);

impl DeprecatedUse {
    /// Notes a request, if its resource's version is deprecated in any release.
    pub fn record(&self, served: &ServedResource, user: &User, user_agent: &str, now: jiff::Timestamp) {
        let in_every_release = warnings::of_resource(&served.api.group, &served.api.plural).map(|_| Release::OLDEST);
        let Some(deprecated_in) = served.lifecycle.deprecated.or(in_every_release) else { return };
        // Agents, and commands such as `xebec status`, are upgraded with the masters.
        if CONTROLLERS.contains(&user.name.as_str()) || user.node_name().is_some() || user_agent.starts_with("xebec-") {
            return;
        }

        let short = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let api = format!("{} {}", served.descriptor.gvk.api_version(), served.api.plural);
        let client = Client { api, deprecated_in, user: short(&user.name), user_agent: short(user_agent) };

        let mut clients = self.0.lock();
        clients.insert(client, now);
        if clients.len() > CLIENTS_MAX
            && let Some(oldest) = clients.iter().min_by_key(|(_, time)| **time).map(|(client, _)| client.clone())
        {
            clients.remove(&oldest);
        }
    }

    /// The clients, as JSON.
    pub fn report(&self) -> Vec<Value> {
        let entry = |(client, time): (&Client, &jiff::Timestamp)| {
            json!({"api": client.api, "deprecatedIn": client.deprecated_in.to_string(), "user": client.user,
                "userAgent": client.user_agent, "lastRequest": xebec_api::time::format_time(*time)})
        };
        self.0.lock().iter().map(entry).collect()
    }
}
