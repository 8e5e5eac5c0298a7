//! A server's response to a write, and how two differ.

use std::collections::BTreeSet;

use anyhow::Result;
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use xebec_api::meta;

use crate::api::{Api, JSON};

/// Fields whose value each server chooses by itself. Only their presence is compared.
const CHOSEN: [&str; 13] = [
    // The client has another certificate for each server.
    "authentication.kubernetes.io/credential-id",
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "time",
    "lastTransitionTime",
    "lastPhaseTransitionTime",
    "controller-uid",
    "batch.kubernetes.io/controller-uid",
    "clusterIP",
    "clusterIPs",
    "nodePort",
    "healthCheckNodePort",
];
/// The volume of a pod's token has this name, with a random suffix.
const TOKEN_VOLUME: &str = "kube-api-access-";

pub struct Response {
    code: StatusCode,
    body: Value,
}

/// What differs between two responses, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// One server accepts what the other rejects, or only Xebec responds with 5xx.
    Verdict,
    /// The resulting object, with its defaults and managed fields.
    Object,
    /// The status code of a rejection, or the fields and reasons of its causes.
    Causes,
    Messages,
}

impl Response {
    pub async fn to(api: &Api, method: &Method, path: &str, body: &Value) -> Result<Self> {
        let content_type = if method == Method::PATCH { "application/json-patch+json" } else { JSON };
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, content_type);
        let (head, body) = api.0.send(request.body(body.to_string().into_bytes().into())?).await?.into_parts();
        Ok(Self { code: head.status, body: serde_json::from_slice(&body.collect().await?.to_bytes())? })
    }

    /// A request without a response counts as rejected.
    pub fn aborted(error: &anyhow::Error) -> Self {
        Self { code: StatusCode::INTERNAL_SERVER_ERROR, body: json!({"message": format!("{error:#}")}) }
    }

    pub fn is_success(&self) -> bool {
        self.code.is_success()
    }

    /// The gravest difference from the stock server's response, with both sides of it.
    pub fn difference_from(&self, stock: &Self) -> Option<(Aspect, String)> {
        let aspect = match (stock.is_success(), self.is_success()) {
            (true, true) => return first_difference(&stock.body, &self.body, "").map(|text| (Aspect::Object, text)),
            (true, false) | (false, true) => Aspect::Verdict,
            _ if self.code.is_server_error() && !stock.code.is_server_error() => Aspect::Verdict,
            _ if stock.code != self.code || stock.causes("reason") != self.causes("reason") => Aspect::Causes,
            _ if stock.causes("message") != self.causes("message") => Aspect::Messages,
            _ => return None,
        };

        let show = |response: &Self| format!("{} {:.400}", response.code, meta::str_at(&response.body, &["message"]));
        Some((aspect, format!("stock {}; xebec {}", show(stock), show(self))))
    }

    /// Each cause's field with its `reason` or `message`; without causes, that of the Status.
    fn causes(&self, part: &str) -> BTreeSet<[&str; 2]> {
        let causes = match meta::list_at(&self.body, &["details", "causes"]) {
            [] => std::slice::from_ref(&self.body),
            causes => causes,
        };
        causes.iter().map(|cause| ["field", part].map(|name| meta::str_at(cause, &[name]))).collect()
    }
}

/// The JSON parser's depth limit bounds the recursion.
fn first_difference(stock: &Value, ours: &Value, path: &str) -> Option<String> {
    match (stock, ours) {
        (Value::Object(a), Value::Object(b)) => {
            let mut keys: BTreeSet<&str> = a.keys().chain(b.keys()).map(String::as_str).collect();
            keys.retain(|key| !(CHOSEN.contains(key) && a.contains_key(*key) && b.contains_key(*key)));
            keys.into_iter().find_map(|key| first_difference(&stock[key], &ours[key], &format!("{path}/{key}")))
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            (0..a.len()).find_map(|index| first_difference(&a[index], &b[index], &format!("{path}/{index}")))
        }
        (Value::String(a), Value::String(b)) if a.starts_with(TOKEN_VOLUME) && b.starts_with(TOKEN_VOLUME) => None,
        _ => (stock != ours)
            .then(|| format!("{path}: stock {:.400}; xebec {:.400}", stock.to_string(), ours.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_ranked_and_chosen_values_are_none() {
        let accepted =
            |uid, replicas| Response { code: StatusCode::OK, body: json!({"uid": uid, "replicas": replicas}) };
        let rejected = |field, message| {
            let body = json!({"details": {"causes": [{"field": field, "message": message}]}});
            Response { code: StatusCode::UNPROCESSABLE_ENTITY, body }
        };

        for (stock, ours, expected) in [
            (accepted("a", 1), accepted("b", 1), None),
            (accepted("a", 1), accepted("a", 2), Some(Aspect::Object)),
            (accepted("a", 1), rejected("spec", "no"), Some(Aspect::Verdict)),
            (rejected("spec", "no"), rejected("status", "no"), Some(Aspect::Causes)),
            (rejected("spec", "no"), rejected("spec", "never"), Some(Aspect::Messages)),
        ] {
            assert_eq!(ours.difference_from(&stock).map(|(aspect, _)| aspect), expected);
        }
    }
}
