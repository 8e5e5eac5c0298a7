//! Lists that are read from the API server, one page at a time. A tenant decides how large a collection is, and the server ends a
//! page after 16 MiB.

use http::{Request, header::ACCEPT};
use kube::Client;
use serde::de::DeserializeOwned;
use serde_json::Value;
use xebec_api::{codec, meta, url::Url};
use xebec_client::cache::LIST_PAGE_OBJECTS;

/// What a list has of each object.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Whole,
    /// An aggregated server may still send all.
    Metadata,
}

/// Visits each object of the collection at `path`, as of one revision.
pub(crate) async fn visit<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    part: Part,
    mut visitor: impl FnMut(T),
) -> Result<(), kube::Error> {
    visit_values(client, path, part, |item| serde_json::from_value::<T>(item).map(&mut visitor)).await
}

/// As [`visit`], without decoding the objects again: `from_value` gives some keys of a tenant's maps a meaning of its own.
pub(crate) async fn visit_values(
    client: &Client,
    path: &str,
    part: Part,
    mut visitor: impl FnMut(Value) -> Result<(), serde_json::Error>,
) -> Result<(), kube::Error> {
    let first = Url::from_escaped(path).query("limit", LIST_PAGE_OBJECTS);
    let mut page = read(client, &first, part).await?;
    loop {
        for item in take_items(&mut page) {
            visitor(item).map_err(kube::Error::SerdeError)?;
        }

        let token = meta::str_at(&page, &["metadata", "continue"]);
        if token.is_empty() {
            return Ok(());
        }
        let next = first.clone().query("continue", token);
        page = read(client, &next, part).await?;
    }
}

/// One response to a list.
pub(crate) async fn read(client: &Client, url: &str, part: Part) -> Result<Value, kube::Error> {
    let accept = match part {
        Part::Whole => "application/json",
        Part::Metadata => "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
    };
    let request = Request::get(url).header(ACCEPT, accept).body(Vec::new()).map_err(kube::Error::HttpError)?;

    let text = client.request_text(request).await?;
    codec::decode_stored_json(text.as_bytes()).map_err(|error| kube::Error::Service(error.into()))
}

/// Go servers encode an empty list as `null`.
pub(crate) fn take_items(list: &mut Value) -> Vec<Value> {
    match meta::remove(list, &["items"]) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Response;
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn every_page_is_visited_also_behind_an_odd_token_and_null_items() {
        let service = tower::service_fn(|request: Request<Body>| async move {
            let page = match request.uri().query().unwrap() {
                "limit=500" => json!({"metadata": {"continue": "a+b&c"}, "items": [1, 2]}),
                "limit=500&continue=a%2Bb%26c" => json!({"metadata": {"continue": "d"}, "items": null}),
                "limit=500&continue=d" => json!({"metadata": {}, "items": [3]}),
                other => panic!("no page for {other}"),
            };
            Ok::<_, Infallible>(Response::new(Body::from(page.to_string().into_bytes())))
        });
        let client = Client::new(service, "default");

        let mut seen = Vec::new();
        visit(&client, "/api/v1/pods", Part::Whole, |item: u8| seen.push(item)).await.unwrap();

        assert_eq!(seen, [1, 2, 3]);
    }
}
