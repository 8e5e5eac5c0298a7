//! The text of an error, for people: in conditions, Events, logs and a command's last line.

use std::error::Error;

/// The API server's own words. The client library would append a dump of the whole Status.
pub fn server_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

/// An error and its causes. Many errors hold their cause's text, which is then not repeated.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = String::new();
    for cause in std::iter::successors(Some(error), |&cause| cause.source()) {
        let request = cause.downcast_ref::<kube::Error>().or_else(|| cause.downcast_ref::<Box<_>>().map(Box::as_ref));
        let words = match request {
            Some(rejected @ kube::Error::Api(_)) => {
                // An earlier error may have quoted the dump.
                text = text.replace(&rejected.to_string(), &server_message(rejected));
                server_message(rejected)
            }
            _ => cause.to_string(),
        };

        if !text.contains(&words) {
            text = if text.is_empty() { words } else { format!("{text}: {words}") };
        }
        // Its source is that Status once more.
        if matches!(request, Some(kube::Error::Api(_))) {
            break;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    enum Failed {
        #[error("failed to join")]
        Plain(#[source] Box<Failed>),
        #[error("failed to list nodes: {0}")]
        Quoting(#[source] kube::Error),
    }

    #[test]
    fn each_cause_is_printed_once_and_without_a_dump() {
        let status = serde_json::json!({"status": "Failure", "code": 403, "message": "nodes is forbidden"});
        let rejected = kube::Error::Api(serde_json::from_value(status).unwrap());

        let error = Failed::Plain(Box::new(Failed::Quoting(rejected)));

        assert_eq!(with_causes(&error), "failed to join: failed to list nodes: nodes is forbidden");
    }
}
