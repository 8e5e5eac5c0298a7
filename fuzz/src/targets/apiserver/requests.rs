//! Request lines and selectors.

use serde_json::json;
use xebec_api::selector::{FieldSelector, LabelSelector};
use xebec_apiserver_core::request::{
    DeleteOptions, ListOptions, Query, RequestInfo, Verb, WriteOptions, negotiate_discovery, negotiate_input,
    negotiate_output,
};

use super::{Rejection, Stateless, part};
use crate::input::Input;

pub(super) const ROUTER: Stateless = Stateless {
    seeds: || Ok(REQUESTS.map(|text| Input::one(0, text)).into()),
    run: route,
    words: REQUEST_WORDS,
    is_text: true,
};
pub(super) const SELECTOR: Stateless = Stateless {
    seeds: || Ok(SELECTORS.map(|(kind, text)| Input::one(kind, text)).into()),
    run: select,
    words: SELECTOR_WORDS,
    is_text: true,
};

/// Method, URL and media type.
const REQUESTS: [&str; 6] = [
    "GET /api/v1/namespaces/a/pods?labelSelector=a%3Db&limit=5&timeoutSeconds=9 application/json;as=Table;v=v1;g=meta.k8s.io,*/*;q=0.5",
    "GET /apis/apps/v1/watch/namespaces/a/deployments/d?resourceVersion=7 application/vnd.kubernetes.protobuf",
    "PATCH /apis/apps/v1/namespaces/a/deployments/d/scale?dryRun=All&fieldManager=m&fieldValidation=Strict application/json",
    "DELETE /apis/rbac.authorization.k8s.io/v1/clusterroles/r?gracePeriodSeconds=0&propagationPolicy=Orphan application/yaml",
    "POST /api/v1/namespaces/a/services/https:s:443/proxy/x/y */*",
    "PUT /api/v1/namespaces/a/finalize application/json",
];
#[rustfmt::skip]
const REQUEST_WORDS: &[&[u8]] = &[
    b"/", b"//", b"/..", b"/.", b"%2F", b"%00", b"%", b"?", b"&", b"=", b";", b",", b"/namespaces/a",
    b"/namespaces", b"/watch", b"/proxy", b"/status", b"/nodes", b"/exec", b"api", b"apis", b"v1", b"GET", b"HEAD",
    b"POST", b"DELETE", b"watch=true", b"fieldSelector=metadata.name%3Dx", b"sendInitialEvents=true",
    b"resourceVersionMatch=Exact", b"continue=", b"q=NaN", b"\xc3\xa9",
];

/// Even kinds are label selectors, odd ones field selectors.
const SELECTORS: [(u16, &str); 3] = [
    (0, "app=web,tier!=db,example.com/a in (x,y),b notin (z),!c,d"),
    (0, "size>1,size<10"),
    (1, "metadata.name=a,spec.nodeName!=,status.phase==a\\,b"),
];
#[rustfmt::skip]
const SELECTOR_WORDS: &[&[u8]] = &[
    b",", b"=", b"==", b"!=", b"!", b"(", b")", b"()", b" ", b" in ", b" notin ", b"in", b">", b"<", b"/", b".",
    b"-", b"\\", b"\\=", b"a", b"\xc3\xa9",
];

fn route(input: &Input) -> Result<(), Rejection> {
    let text = String::from_utf8_lossy(part(input, 0));
    let mut words = text.splitn(3, ' ');
    let [method, url, media] = std::array::from_fn(|_| words.next().unwrap_or_default());
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let query = Query::parse(query);
    let info = RequestInfo::new(method, path, &query);

    drop((negotiate_discovery(media), negotiate_input(media)));
    negotiate_output(media, query.get("pretty"), "kubectl", true).map_err(Rejection::of)?;
    if !info.is_resource {
        return Err(Rejection::of("not a resource"));
    }

    // The namespace decides which RoleBindings apply. Only a Namespace's own URL has one without being namespaced.
    if info.check_route(false).is_ok() {
        assert!(
            info.namespace.is_empty() || info.resource == "namespaces",
            "a cluster-scoped route in a namespace: {info:?}"
        );
    } else {
        info.check_route(true)?;
        assert!(!info.namespace.is_empty() || info.verb.is_read_only(), "a write across namespaces: {info:?}");
    }

    let options = match info.verb {
        Verb::Get | Verb::List | Verb::Watch => ListOptions::parse(&query, info.verb == Verb::Watch).map(drop),
        Verb::Delete | Verb::DeleteCollection => DeleteOptions::from_query(&query).map(drop),
        _ => WriteOptions::parse(&query, "PatchOptions").map(drop),
    };
    options.map_err(Rejection::of)
}

/// A selector that parses must print as one that selects the same.
fn select(input: &Input) -> Result<(), Rejection> {
    let text = String::from_utf8_lossy(part(input, 0));
    if input.parts.first().is_some_and(|part| part.kind % 2 == 1) {
        let selector = FieldSelector::parse(&text).map_err(Rejection::of)?;
        let reparsed = FieldSelector::parse(&selector.to_string()).expect("a printed selector parses");
        for value in ["", "a", "a,b"] {
            assert_eq!(selector.matches(|_| Some(value)), reparsed.matches(|_| Some(value)), "{selector}");
        }
        return Ok(());
    }

    let selector = LabelSelector::parse(&text).map_err(Rejection::of)?;
    let reparsed = LabelSelector::parse(&selector.to_string()).expect("a printed selector parses");
    for labels in [json!({}), json!({"size": "5"}), json!({"app": "web", "example.com/a": "x", "d": ""})] {
        assert_eq!(selector.matches(labels.as_object()), reparsed.matches(labels.as_object()), "{selector}");
    }
    Ok(())
}
