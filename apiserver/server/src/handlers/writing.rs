//! POST and PUT.

use super::body::Payload;
use super::{Call, Change, create_object, respond, update_object};
use crate::http::Reply;
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::patch::apply::{Writer, track_update};
use xebec_apiserver_core::subresource;

/// POST of an object.
pub async fn create(call: &Call, payload: &Payload) -> Result<Reply, Status> {
    if !call.info.name.is_empty() {
        return Err(Status::method_not_allowed());
    }
    let options = call.write_options("CreateOptions")?;
    let (mut object, warnings) = payload.object(call, options.field_validation)?;
    track_update(&call.served.descriptor, &mut object, None, writer(call), &call.ctx);
    let written = create_object(call, object, &options).await?;
    respond::written(call, &written, &warnings)
}

/// PUT of an object or of a subresource that has the object's shape.
pub async fn update(call: &Call, payload: &Payload) -> Result<Reply, Status> {
    let options = call.write_options("UpdateOptions")?;
    let (mut object, warnings) = payload.object(call, options.field_validation)?;
    let name = call.info.name.as_str();
    match meta::name(&object) {
        "" => meta::set_name(&mut object, name),
        given if given != name => {
            let message = format!("the name of the object ({given}) does not match the name on the URL ({name})");
            return Err(Status::bad_request(message));
        }
        _ => {}
    }
    let mut change = Replace { call, object };
    let written = update_object(call, name, &options, &mut change).await?;
    respond::written(call, &written, &warnings)
}

/// Under whose name fields are owned.
pub fn writer(call: &Call) -> Writer<'_> {
    Writer { manager: &call.ctx.field_manager, subresource: &call.info.subresource }
}

struct Replace<'a> {
    call: &'a Call,
    object: Value,
}

impl Change for Replace<'_> {
    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        let mut new = of_subresource(self.call, stored, self.object.clone())?;
        track_update(&self.call.served.descriptor, &mut new, Some(stored), writer(self.call), &self.call.ctx);
        Ok(new)
    }

    fn absent(&mut self) -> Result<Option<Value>, Status> {
        let creates = self.call.served.descriptor.strategy.create_on_update && self.call.info.subresource.is_empty();
        // A version or identity was expected: that object is gone.
        let expected = !meta::resource_version(&self.object).is_empty() || !meta::uid(&self.object).is_empty();
        if !creates || expected {
            return Ok(None);
        }
        let mut new = self.object.clone();
        track_update(&self.call.served.descriptor, &mut new, None, writer(self.call), &self.call.ctx);
        Ok(Some(new))
    }

    fn repeats(&self) -> bool {
        false
    }
}

/// The stored object with what the request's subresource takes over from `sent`.
pub fn of_subresource(call: &Call, stored: &Value, sent: Value) -> Result<Value, Status> {
    let (descriptor, name) = (&call.served.descriptor, call.info.subresource.as_str());
    let mut new = descriptor.confine(name, sent, stored);
    if descriptor.gvk.kind == "CertificateSigningRequest" && descriptor.custom.is_none() && !name.is_empty() {
        let status_of = if name == "approval" { subresource::approve_csr } else { subresource::update_csr_status };
        new["status"] = status_of(stored, &new, &call.ctx)?["status"].take();
    }
    Ok(new)
}
