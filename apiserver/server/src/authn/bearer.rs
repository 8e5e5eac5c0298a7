//! Where a request carries its bearer token: in `Authorization`, or in a WebSocket subprotocol, since browsers cannot set
//! headers on a WebSocket.

use super::unauthorized;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};
use xebec_api::Status;

const PROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Removes the bearer token from both places, and returns it.
///
/// # Errors
/// 401 if the credentials are malformed or of another scheme.
pub(super) fn take_token(headers: &mut HeaderMap) -> Result<Option<String>, Status> {
    let token = match (headers.remove(AUTHORIZATION), take_protocol_token(headers)) {
        (None, None) => return Ok(None),
        (Some(header), _) => header.to_str().ok().and_then(|text| {
            let (scheme, token) = text.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned())
        }),
        (None, Some(encoded)) => URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok()),
    };
    token.filter(|token| !token.is_empty()).map(Some).ok_or_else(unauthorized)
}

fn take_protocol_token(headers: &mut HeaderMap) -> Option<String> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let (tokens, others): (Vec<&str>, Vec<&str>) =
        values.flat_map(|value| value.split(',')).map(str::trim).partition(|one| one.starts_with(PROTOCOL_PREFIX));
    let token = tokens.first()?[PROTOCOL_PREFIX.len()..].to_owned();

    match HeaderValue::try_from(others.join(", ")).ok().filter(|others| !others.is_empty()) {
        Some(others) => headers.insert(SEC_WEBSOCKET_PROTOCOL, others),
        None => headers.remove(SEC_WEBSOCKET_PROTOCOL),
    };
    Some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_taken_out_of_the_headers() {
        let protocols = format!("{PROTOCOL_PREFIX}YWJj, v5.channel.k8s.io");
        let mut headers = HeaderMap::new();
        headers.insert(SEC_WEBSOCKET_PROTOCOL, protocols.parse().unwrap());
        assert_eq!(take_token(&mut headers).unwrap().as_deref(), Some("abc"));
        assert_eq!(headers[SEC_WEBSOCKET_PROTOCOL], "v5.channel.k8s.io");
        for (header, expected) in [("bearer x", Ok(Some("x".to_owned()))), ("Basic x", Err(401)), ("Bearer ", Err(401))]
        {
            headers.insert(AUTHORIZATION, header.parse().unwrap());
            assert_eq!(take_token(&mut headers).map_err(|status| status.code), expected);
            assert_eq!(take_token(&mut headers).unwrap(), None);
        }
    }
}
