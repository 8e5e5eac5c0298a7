//! Request-header authentication: a front proxy proves itself by its client certificate and names the user in headers.

use crate::Error;
use http::{HeaderMap, HeaderName};
use std::path::PathBuf;
use xebec_apiserver_core::User;

/// Flags of request-header authentication.
#[derive(Clone, Debug, Default, clap::Args, serde::Serialize)]
pub struct RequestHeaderFlags {
    /// CA (PEM) of front proxies, which may name the user in request headers. Must differ from --client-ca-file.
    #[arg(long)]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// Common names that a front proxy's certificate may have [default: any].
    #[arg(long, value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    /// Headers in which a front proxy sends the user name, usually X-Remote-User. The first one present counts.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_username_headers: Vec<String>,
    /// Headers in which a front proxy sends the user's UID. Must include X-Remote-Uid.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_uid_headers: Vec<String>,
    /// Headers in which a front proxy sends the user's groups, usually X-Remote-Group.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_group_headers: Vec<String>,
    /// Prefixes of the headers in which a front proxy sends extra user attributes, usually X-Remote-Extra-.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_extra_headers_prefix: Vec<String>,
}

impl RequestHeaderFlags {
    /// Every list with its flag's name, which is also its key in the ConfigMap `extension-apiserver-authentication`.
    pub fn lists(&self) -> [(&'static str, &[String]); 5] {
        [
            ("requestheader-allowed-names", &self.requestheader_allowed_names),
            ("requestheader-username-headers", &self.requestheader_username_headers),
            ("requestheader-uid-headers", &self.requestheader_uid_headers),
            ("requestheader-group-headers", &self.requestheader_group_headers),
            ("requestheader-extra-headers-prefix", &self.requestheader_extra_headers_prefix),
        ]
    }

    /// Checks the flags, and drops the empty name that `--requestheader-allowed-names=` yields.
    pub(super) fn validated(&self) -> Result<Self, Error> {
        let mut flags = self.clone();
        flags.requestheader_allowed_names.retain(|name| !name.is_empty());

        let invalid = |flag, reason: String| Err(Error::Flag { flag, reason });
        for (flag, values) in flags.lists() {
            if flags.requestheader_client_ca_file.is_none() && !values.is_empty() {
                return invalid(flag, "requires --requestheader-client-ca-file".into());
            }
            let malformed = values.iter().find(|name| HeaderName::try_from(name.as_str()).is_err());
            if flag != "requestheader-allowed-names"
                && let Some(name) = malformed
            {
                return invalid(flag, format!("{name:?} is not a valid header name"));
            }
        }

        if flags.requestheader_client_ca_file.is_some() && flags.requestheader_username_headers.is_empty() {
            return invalid("requestheader-client-ca-file", "requires --requestheader-username-headers".into());
        }
        let uid_headers = &flags.requestheader_uid_headers;
        if !uid_headers.is_empty() && !uid_headers.iter().any(|name| name.eq_ignore_ascii_case("x-remote-uid")) {
            return invalid("requestheader-uid-headers", "must include X-Remote-Uid".into());
        }
        Ok(flags)
    }

    /// Whether a certificate of the front-proxy CA with this common name may name users.
    pub(super) fn allows(&self, common_name: &str) -> bool {
        let allowed = &self.requestheader_allowed_names;
        allowed.is_empty() || allowed.iter().any(|name| name == common_name)
    }

    /// The user that a verified front proxy names, if any.
    pub(super) fn user(&self, headers: &HeaderMap) -> Option<User> {
        let all = |names: &[String]| names.iter().flat_map(|name| values(headers, name)).collect::<Vec<_>>();
        let first = |names: &[String]| all(names).into_iter().next();
        let mut user = User {
            name: first(&self.requestheader_username_headers)?,
            uid: first(&self.requestheader_uid_headers).unwrap_or_default(),
            groups: all(&self.requestheader_group_headers),
            ..User::default()
        };

        for name in headers.keys() {
            if let Some(key) = self.extra_key(name) {
                user.extra.entry(super::unescape_extra_key(key)).or_default().extend(values(headers, name.as_str()));
            }
        }
        Some(user)
    }

    /// Whether a header is one in which front proxies name users.
    pub(super) fn is_identity_header(&self, name: &HeaderName) -> bool {
        let lists =
            [&self.requestheader_username_headers, &self.requestheader_uid_headers, &self.requestheader_group_headers];
        lists.into_iter().flatten().any(|known| known.eq_ignore_ascii_case(name.as_str()))
            || self.extra_key(name).is_some()
    }

    fn extra_key<'a>(&self, name: &'a HeaderName) -> Option<&'a str> {
        self.requestheader_extra_headers_prefix.iter().find_map(|prefix| {
            let (start, key) = name.as_str().split_at_checked(prefix.len())?;
            start.eq_ignore_ascii_case(prefix).then_some(key)
        })
    }
}

/// The non-empty values of a header. User names may be UTF-8, which `HeaderValue::to_str` rejects.
fn values(headers: &HeaderMap, name: &str) -> Vec<String> {
    let texts = headers.get_all(name).iter().filter_map(|value| std::str::from_utf8(value.as_bytes()).ok());
    texts.filter(|text| !text.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_flags_are_rejected() {
        let complete = RequestHeaderFlags {
            requestheader_client_ca_file: Some("ca.crt".into()),
            requestheader_allowed_names: vec![String::new()],
            requestheader_username_headers: vec!["X-Remote-User".into()],
            ..RequestHeaderFlags::default()
        };
        assert!(complete.validated().unwrap().allows("any"));
        for (flags, expected) in [
            (
                RequestHeaderFlags { requestheader_client_ca_file: None, ..complete.clone() },
                "requires --requestheader-c",
            ),
            (RequestHeaderFlags { requestheader_username_headers: vec![], ..complete.clone() }, "username-headers"),
            (RequestHeaderFlags { requestheader_uid_headers: vec!["Uid".into()], ..complete.clone() }, "X-Remote-Uid"),
            (RequestHeaderFlags { requestheader_group_headers: vec!["a b".into()], ..complete.clone() }, "header name"),
        ] {
            let error = flags.validated().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
