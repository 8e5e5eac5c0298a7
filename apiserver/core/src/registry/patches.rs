//! A resource as the target of server-side apply and of admission policies' patches.

use serde_json::Value;
use xebec_api::{GroupVersionKind, codec};

use super::{ResourceDescriptor, StatusRule, Strategy, strategy_of};
use crate::admission::policy::Patch;
use crate::custom::Kind;
use crate::patch::apply::{Target, Unowned, versions::Version};

impl<'a> From<&'a ResourceDescriptor> for Target<'a> {
    fn from(descriptor: &'a ResourceDescriptor) -> Self {
        Self::of(&descriptor.gvk, descriptor.custom.as_deref(), descriptor.status, &descriptor.strategy)
    }
}

impl<'a> Target<'a> {
    /// A kind with the parts of its [`ResourceDescriptor`] that matter to a patch.
    pub fn of(gvk: &'a GroupVersionKind, custom: Option<&'a Kind>, status: StatusRule, strategy: &Strategy) -> Self {
        Self {
            gvk,
            schema: custom.and_then(Kind::schema),
            has_status: status == StatusRule::Subresource,
            versions: None,
            sent: None,
            unowned: Unowned { spec: strategy.has_unowned_spec, by_status: strategy.unowned_by_status },
        }
    }
}

impl<'a> From<&'a GroupVersionKind> for Target<'a> {
    fn from(gvk: &'a GroupVersionKind) -> Self {
        Self::of(gvk, None, StatusRule::Plain, strategy_of(gvk))
    }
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
    pub fn apply_to(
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
