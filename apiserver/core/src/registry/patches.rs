//! A resource as the target of server-side apply and of admission policies' patches.

use serde_json::Value;
use xebec_api::{GroupVersionKind, codec};

use super::hooks::{Hooks, hooks, of_built_in};
use super::{ResourceDescriptor, StatusRule};
use crate::admission::policy::Patch;
use crate::patch::apply::{Target, Unowned, versions::Version};

impl<'a> From<&'a ResourceDescriptor> for Target<'a> {
    fn from(descriptor: &'a ResourceDescriptor) -> Self {
        let schema = descriptor.custom.as_ref().and_then(|kind| kind.schema());
        Self {
            gvk: &descriptor.gvk,
            schema,
            has_status: descriptor.status == StatusRule::Subresource,
            versions: None,
            sent: None,
            unowned: unowned(hooks(descriptor)),
        }
    }
}

impl<'a> From<&'a GroupVersionKind> for Target<'a> {
    fn from(gvk: &'a GroupVersionKind) -> Self {
        Self { gvk, schema: None, has_status: false, versions: None, sent: None, unowned: unowned(of_built_in(gvk)) }
    }
}

fn unowned(hooks: &Hooks) -> Unowned {
    Unowned { spec: hooks.has_unowned_spec, by_status: hooks.unowned_by_status }
}

impl Version for ResourceDescriptor {
    fn target(&self) -> Target<'_> {
        self.into()
    }
}

impl Patch {
    /// The patched object, which is of `kind`: that of the resource, or of its subresource. A JSON patch whose `test`
    /// operation fails changes nothing.
    ///
    /// # Errors
    /// The patch does not apply, or its result is too large or has unknown or mistyped fields.
    pub fn apply(
        &self,
        resource: &ResourceDescriptor,
        kind: &GroupVersionKind,
        object: &Value,
    ) -> Result<Value, String> {
        let is_own_kind = *kind == resource.gvk;
        let patched = self.patched(if is_own_kind { resource.into() } else { kind.into() }, object)?;
        crate::limits::check_object(&patched, Some(object)).map_err(|status| status.message)?;

        let decoded = match is_own_kind {
            true => resource.decode_object(patched.clone()).map_err(|error| error.to_string())?,
            false => codec::decode_value(kind, &patched).map_err(|error| error.to_string())?,
        };
        if let Some(error) = decoded.strict.first() {
            return Err(format!("strict decoding error: {error}"));
        }
        Ok(patched)
    }
}
