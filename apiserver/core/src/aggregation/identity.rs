//! The request headers that tell an aggregated server who the client is (client-go `transport.SetAuthProxyHeaders`).

use crate::User;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// A part of an identity that HTTP cannot carry unchanged.
#[derive(Debug, thiserror::Error)]
#[error("the identity {value:?} cannot be sent in the header {name}")]
pub struct HeaderError {
    name: String,
    value: String,
}

/// Names and values of the headers for `user`.
///
/// # Errors
/// A value that would not arrive unchanged: HTTP trims white space, so that the user ` admin` would become `admin`.
pub fn auth_proxy_headers(user: &User) -> Result<Vec<(String, &str)>, HeaderError> {
    let mut headers = vec![("x-remote-user".to_owned(), user.name.as_str())];
    if !user.uid.is_empty() {
        headers.push(("x-remote-uid".to_owned(), &user.uid));
    }
    headers.extend(user.groups.iter().map(|group| ("x-remote-group".to_owned(), group.as_str())));
    for (key, values) in &user.extra {
        let name = format!("x-remote-extra-{}", escape(key));
        headers.extend(values.iter().map(|value| (name.clone(), value.as_str())));
    }

    match headers.iter().find(|(_, value)| value.trim() != *value || value.contains(char::is_control)) {
        Some((name, value)) => Err(HeaderError { name: name.clone(), value: (*value).to_owned() }),
        None => Ok(headers),
    }
}

fn escape(key: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(key, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_arrives_unchanged_or_not_at_all() {
        let mut user = User::new("alice", &["a", "b"]);
        user.extra.insert("e.com/scope".into(), vec!["view".into()]);
        let headers: Vec<String> =
            auth_proxy_headers(&user).unwrap().iter().map(|(name, value)| format!("{name}: {value}")).collect();
        assert_eq!(
            headers,
            ["x-remote-user: alice", "x-remote-group: a", "x-remote-group: b", "x-remote-extra-e.com%2Fscope: view"]
        );
        assert!(auth_proxy_headers(&User::new(" admin", &[])).is_err());
        assert!(auth_proxy_headers(&User::new("alice", &["a\r\nx-remote-group: system:masters"])).is_err());
    }
}
