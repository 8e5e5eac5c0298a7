//! Converts objects for the tracking of field ownership, which judges each manager in the version that it wrote.
//!
//! That tracking is synchronous, and a conversion webhook is not. So a computation that needs a conversion gets a placeholder,
//! its result is dropped, and it runs again once the webhook has answered. Most writes need none, and run once.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::patch::apply::Target;
use xebec_apiserver_core::patch::apply::versions::{Version, Versions, across_versions};

use super::ResourceRequest;
use crate::registry::ServedResource;

/// Webhook calls for one attempt of a write. Each version that a manager has used takes up to four.
const CONVERSIONS_MAX: usize = 32;

/// The conversions of a request's current attempt.
#[derive(Default)]
pub struct Conversions(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each object with its conversion.
    answered: Vec<(Value, Value)>,
    /// The first conversion that was missing. Later ones may have been computed from its placeholder.
    missing: Option<(Value, Arc<ServedResource>)>,
}

impl ResourceRequest {
    /// What the tracking of ownership needs to know of this resource. Use it within [`Self::with_conversions`].
    pub fn ownership_target(&self) -> Target<'_> {
        across_versions(&self.served.descriptor, self)
    }

    /// Runs `compute` until it has had all conversions that it needs.
    pub async fn with_conversions(&self, mut compute: impl FnMut() -> Result<Value, Status>) -> Result<Value, Status> {
        for _ in 0..=CONVERSIONS_MAX {
            let result = compute();
            let missing = self.conversions.0.lock().missing.take();
            let Some((object, wanted)) = missing else {
                self.conversions.0.lock().answered.clear();
                return result;
            };

            let converted = self.objects.convert(&wanted, object.clone(), &wanted.descriptor.gvk).await?;
            self.conversions.0.lock().answered.push((object, converted));
        }

        let why =
            format!("the object's managedFields need more than {CONVERSIONS_MAX} conversions; clear some of them");
        Err(Status::bad_request(why))
    }

    /// This resource in another version, which may be of another group.
    fn in_version(&self, api_version: &str) -> Option<Arc<ServedResource>> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let plural = &self.served.descriptor.resource.resource;
        let objects = &self.objects;

        let found = match self.served.descriptor.custom {
            Some(_) => objects.crd_registry().version(&format!("{plural}.{group}"), version).cloned(),
            None => objects.registry.find(group, version, plural).cloned(),
        };
        found.filter(|found| found.storage_path == self.served.storage_path)
    }
}

impl Versions for ResourceRequest {
    fn descriptor(&self, api_version: &str) -> Option<Box<dyn Version>> {
        Some(Box::new(self.in_version(api_version)?.descriptor.clone()))
    }

    fn convert(&self, object: &Value, api_version: &str) -> Value {
        let (Some(from), Some(to)) = (self.in_version(meta::api_version(object)), self.in_version(api_version)) else {
            return object.clone();
        };
        if to.descriptor.custom.is_none() {
            return to.typed(from.in_storage_version(object.clone()));
        }
        if to.conversion_webhook().is_none() {
            let mut same = object.clone();
            same["apiVersion"] = api_version.into();
            return same;
        }

        let mut state = self.conversions.0.lock();
        let is_wanted = |(sent, answer): &&(Value, Value)| meta::api_version(answer) == api_version && sent == object;
        if let Some((_, answer)) = state.answered.iter().find(is_wanted) {
            return answer.clone();
        }
        state.missing.get_or_insert_with(|| (object.clone(), to));
        object.clone()
    }
}
