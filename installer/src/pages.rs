//! Lists of what tenants create, one page at a time. The API server ends a page after 16 MiB.

use std::fmt::Debug;

use anyhow::Result;
use kube::{Api, api::ListParams};
use serde::de::DeserializeOwned;
use xebec_client::cache::LIST_PAGE_OBJECTS;

/// What `keep` keeps of each selected object.
pub(crate) async fn list<K: Clone + DeserializeOwned + Debug, T>(
    api: Api<K>,
    selection: ListParams,
    keep: impl Fn(K) -> Option<T>,
) -> Result<Vec<T>> {
    let mut params = selection.limit(LIST_PAGE_OBJECTS);
    let mut kept = Vec::new();
    loop {
        let page = api.list(&params).await?;
        kept.extend(page.items.into_iter().filter_map(&keep));

        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(kept);
        }
    }
}
