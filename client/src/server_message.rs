//! The text of a failed request, for conditions and Events.

/// The API server's own words. The client library would append a dump of the whole Status.
pub fn server_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}
