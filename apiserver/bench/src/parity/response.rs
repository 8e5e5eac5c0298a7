//! A server's response to a request, and how two differ.

use std::collections::BTreeSet;

use anyhow::Result;
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use xebec_api::meta;

use crate::api::Api;

/// Fields whose value each server chooses by itself.
const CHOSEN: [&str; 14] = [
    // The client has another certificate for each server.
    "authentication.kubernetes.io/credential-id",
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "time",
    "timeAdded",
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
pub const TOKEN_VOLUME: &str = "kube-api-access-";

pub struct Response {
    pub code: StatusCode,
    pub body: Value,
    warnings: BTreeSet<String>,
}

/// What differs between two responses, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// One server accepts what the other rejects, or only Xebec responds with 5xx.
    Verdict,
    /// The resulting object, with its defaults and managed fields.
    Object,
    Warnings,
    /// The status code of a rejection.
    Code,
    /// The fields and reasons of a rejection's causes.
    Causes,
    Messages,
}

impl Aspect {
    /// Whether it needs an explanation. The stock server has the validation code of a later release, also when it emulates.
    pub fn is_grave(self) -> bool {
        self <= Self::Code
    }
}

impl Response {
    /// `media_type` is that of the body; for a GET, that of the response.
    pub async fn to(api: &Api, method: &Method, path: &str, media_type: &str, body: &Value) -> Result<Self> {
        let request = Request::builder().method(method).uri(path);
        let request = if method == Method::GET {
            request.header(header::ACCEPT, media_type).body(Vec::new().into())?
        } else {
            request.header(header::CONTENT_TYPE, media_type).body(body.to_string().into_bytes().into())?
        };

        let (head, body) = api.0.send(request).await?.into_parts();
        let bytes = body.collect().await?.to_bytes();
        let warnings = head.headers.get_all(header::WARNING).iter();
        Ok(Self {
            code: head.status,
            // A path that nothing serves gets plain text from upstream.
            body: serde_json::from_slice(&bytes)
                .unwrap_or_else(|_| json!({"message": String::from_utf8_lossy(&bytes)})),
            warnings: warnings.map(|warning| String::from_utf8_lossy(warning.as_bytes()).into_owned()).collect(),
        })
    }

    /// A success without warnings.
    pub fn of(body: Value) -> Self {
        Self { code: StatusCode::OK, body, warnings: BTreeSet::new() }
    }

    /// A request without a response counts as rejected.
    pub fn aborted(error: &anyhow::Error) -> Self {
        Self { code: StatusCode::INTERNAL_SERVER_ERROR, ..Self::of(json!({"message": format!("{error:#}")})) }
    }

    /// The response with one value for all that a server chooses by itself, so that only their presence is compared.
    pub fn without_chosen_values(mut self) -> Self {
        mask_chosen(&mut self.body);
        self
    }

    pub fn is_success(&self) -> bool {
        self.code.is_success()
    }

    /// The gravest difference from the stock server's response, with both sides of it.
    pub fn difference_from(&self, stock: &Self) -> Option<(Aspect, String)> {
        let of_warnings = || {
            let only = |a: &Self, b: &Self| a.warnings.difference(&b.warnings).cloned().collect::<Vec<_>>().join(" ");
            let sides = || format!("only stock [{}]; only xebec [{}]", only(stock, self), only(self, stock));
            (stock.warnings != self.warnings).then(|| (Aspect::Warnings, sides()))
        };

        let aspect = match (stock.is_success(), self.is_success()) {
            (true, true) if stock.code == self.code => {
                if self.body == stock.body {
                    return of_warnings();
                }
                let of_objects =
                    self.lacks_write_of_times(stock).or_else(|| first_difference(&stock.body, &self.body, ""));
                return of_objects.map(|text| (Aspect::Object, text));
            }
            (true, _) | (_, true) => Aspect::Verdict,
            _ if self.code.is_server_error() && !stock.code.is_server_error() => Aspect::Verdict,
            _ if stock.code != self.code => Aspect::Code,
            // Right after a deletion, kube-apiserver may admit a patch of the object that its cache still has.
            _ if stock.code == StatusCode::NOT_FOUND && self.warnings.is_empty() && stock.body == self.body => {
                return None;
            }
            _ if stock.warnings != self.warnings => return of_warnings(),
            _ if stock.causes("reason") != self.causes("reason") => Aspect::Causes,
            _ if stock.causes("message") != self.causes("message") => Aspect::Messages,
            _ => return None,
        };

        let show = |response: &Self| format!("{} {:.900}", response.code, meta::str_at(&response.body, &["message"]));
        Some((aspect, format!("stock {}; xebec {}", show(stock), show(self))))
    }

    /// The difference in resourceVersions, if nothing else differs but the times in `managedFields`.
    fn lacks_write_of_times(&self, stock: &Self) -> Option<String> {
        let [(theirs, stock_version), (ours, version)] = [stock, self].map(|response| {
            let mut object = response.body.clone();
            let entries = meta::get_mut(&mut object, &["metadata", "managedFields"]).and_then(Value::as_array_mut);
            for entry in entries.into_iter().flatten() {
                meta::remove(entry, &["time"]);
            }
            let version = meta::remove(&mut object, &["metadata", "resourceVersion"]);
            (object, version)
        });
        (theirs == ours && stock_version != version)
            .then(|| sides("/metadata/resourceVersion", stock_version.as_ref(), version.as_ref()))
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

fn mask_chosen(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (key, field) in fields {
                if CHOSEN.contains(&key.as_str()) {
                    *field = "chosen".into();
                }
                mask_chosen(field);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(mask_chosen),
        Value::String(text) if text.starts_with(TOKEN_VOLUME) => text.truncate(TOKEN_VOLUME.len()),
        _ => {}
    }
}

/// The JSON parser's depth limit bounds the recursion.
fn first_difference(stock: &Value, ours: &Value, path: &str) -> Option<String> {
    match (stock, ours) {
        _ if stock == ours => None,
        (Value::Object(a), Value::Object(b)) => {
            let mut keys: Vec<&str> = a.keys().chain(b.keys()).map(String::as_str).collect();
            // Metadata mostly differs as a result of another difference.
            keys.sort_by_key(|key| (["metadata", "resourceVersion"].contains(key), *key));
            keys.into_iter().find_map(|key| match (a.get(key), b.get(key)) {
                (Some(a), Some(b)) => first_difference(a, b, &format!("{path}/{key}")),
                (a, b) => Some(sides(&format!("{path}/{key}"), a, b)),
            })
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            (0..a.len()).find_map(|index| first_difference(&a[index], &b[index], &format!("{path}/{index}")))
        }
        _ => Some(sides(path, Some(stock), Some(ours))),
    }
}

fn sides(path: &str, stock: Option<&Value>, ours: Option<&Value>) -> String {
    let [stock, ours] = [stock, ours].map(|value| value.map_or("nothing".to_owned(), Value::to_string));
    format!("{path}: stock {stock:.1500}; xebec {ours:.1500}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_ranked_and_chosen_values_are_none() {
        let accepted = |uid, replicas| Response::of(json!({"uid": uid, "replicas": replicas})).without_chosen_values();
        let warned = Response { warnings: ["old".to_owned()].into(), ..accepted("a", 1) };
        let rejected = |field, message| {
            let body = json!({"details": {"causes": [{"field": field, "message": message}]}});
            Response { code: StatusCode::UNPROCESSABLE_ENTITY, ..Response::of(body) }
        };

        for (stock, ours, expected) in [
            (accepted("a", 1), accepted("b", 1), None),
            (accepted("a", 1), accepted("a", 2), Some(Aspect::Object)),
            (accepted("a", 1), warned, Some(Aspect::Warnings)),
            (accepted("a", 1), rejected("spec", "no"), Some(Aspect::Verdict)),
            (rejected("spec", "no"), rejected("status", "no"), Some(Aspect::Causes)),
            (rejected("spec", "no"), rejected("spec", "never"), Some(Aspect::Messages)),
        ] {
            assert_eq!(ours.difference_from(&stock).map(|(aspect, _)| aspect), expected);
        }
    }
}
