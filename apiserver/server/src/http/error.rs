//! The one place where failures become `Status` and `Status` becomes HTTP.

use super::reply::{Reply, bytes_reply};
use crate::store::StoreError;
use http::header::RETRY_AFTER;
use http::{HeaderValue, StatusCode};
use serde_json::Value;
use xebec_api::{GroupVersionKind, Status, codec};
use xebec_apiserver_core::request::{MediaType, NegotiationError, OptionsError, negotiate_output};

/// `Retry-After` while the store is unavailable, in seconds.
const STORE_RETRY_SECONDS: u32 = 1;
const STATUS_FIELDS: &str = "kind apiVersion metadata status message reason details code";
const DETAILS_FIELDS: &str = "name group kind uid causes retryAfterSeconds";
const CAUSE_FIELDS: &str = "reason message field";

impl From<StoreError> for Status {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unavailable(message) => {
                tracing::warn!(message, "store not available");
                Self::service_unavailable("the store is not available").with_retry_after_seconds(STORE_RETRY_SECONDS)
            }
            // What may have been committed must not look like a failure that changed nothing.
            StoreError::Ambiguous(message) => {
                tracing::warn!(message, "store request not acknowledged");
                Self::timeout("request did not complete within the allotted timeout; it may have been committed", 0)
            }
            StoreError::Compacted => expired(),
            StoreError::TooLarge(message) => Self::request_entity_too_large(&message),
            // As upstream, which passes etcd's message on.
            StoreError::NoSpace => Self::internal_error(&error.to_string()),
            StoreError::Refused(message) | StoreError::Encryption(message) => Self::internal_error(&message),
        }
    }
}

/// The 410 for a compacted revision, with upstream's message.
fn expired() -> Status {
    Status::expired("The resourceVersion for the provided list is too old.")
}

/// The 406 or 415 for a failed content negotiation.
pub fn negotiation_status(error: NegotiationError) -> Status {
    match error {
        NegotiationError::NotAcceptable(accepted) => Status::not_acceptable(&accepted.split(", ").collect::<Vec<_>>()),
        NegotiationError::UnsupportedMediaType(accepted) => {
            Status::unsupported_media_type(&accepted.split(", ").collect::<Vec<_>>())
        }
    }
}

/// The 400 or 422 for invalid query parameters.
pub fn options_status(error: OptionsError) -> Status {
    error.to_status()
}

/// The response for `status`, in JSON.
pub fn status_reply(status: &Status) -> Reply {
    with_retry(
        status,
        bytes_reply(code_of(status), "application/json", in_go_order(&status.to_value(), STATUS_FIELDS) + "\n"),
    )
}

/// The JSON of a Status as Go writes it. Clients put this text into their errors, and programs match on those.
fn in_go_order(value: &Value, fields: &str) -> String {
    if let Value::Array(items) = value {
        let items: Vec<_> = items.iter().map(|item| in_go_order(item, fields)).collect();
        return format!("[{}]", items.join(","));
    }

    let mut entries = Vec::new();
    for field in fields.split(' ').filter(|field| !value[field].is_null()) {
        let json = match field {
            "details" => in_go_order(&value[field], DETAILS_FIELDS),
            "causes" => in_go_order(&value[field], CAUSE_FIELDS),
            _ => value[field].to_string(),
        };
        entries.push(format!("\"{field}\":{json}"));
    }
    format!("{{{}}}", entries.join(","))
}

/// The response for `status`: in protobuf if `accept` prefers that, otherwise in JSON.
pub fn status_reply_to(status: &Status, accept: &str) -> Reply {
    let wanted = negotiate_output(accept, None, "", false).map(|wanted| wanted.media);
    if wanted == Ok(MediaType::Protobuf)
        && let Ok(bytes) = codec::encode_envelope(&GroupVersionKind::new("", "v1", "Status"), &status.to_value())
    {
        return with_retry(status, bytes_reply(code_of(status), MediaType::Protobuf.as_str(), bytes));
    }
    status_reply(status)
}

fn code_of(status: &Status) -> StatusCode {
    StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

fn with_retry(status: &Status, mut reply: Reply) -> Reply {
    let retry = status.details.as_ref().map_or(0, |details| details.retry_after_seconds);
    if retry > 0 {
        reply.headers_mut().insert(RETRY_AFTER, HeaderValue::from(retry));
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_api::{GroupKind, field};

    #[test]
    fn a_status_keeps_every_field_in_the_order_of_go() {
        let errors = [field::Error::required(&field::Path::new("spec"), "")];
        let status = Status::invalid(&GroupKind::new("apps", "Deployment"), "a", &errors).with_retry_after_seconds(1);

        let text = in_go_order(&status.to_value(), STATUS_FIELDS);
        assert!(text.starts_with(r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"#));
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), status.to_value());
    }
}
