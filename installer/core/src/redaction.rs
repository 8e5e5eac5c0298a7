//! Removal of secrets from what goes into a support bundle.

use crate::args;

pub const REDACTED: &str = "REDACTED";
/// Shorter values would also match ordinary words.
const SECRET_BYTES_MIN: usize = 6;
const SECRET_FLAG_WORDS: [&str; 4] = ["token", "secret", "password", "credential"];

/// The value of a `flag=value` entry, if it may be a secret. A file's path is none.
pub fn secret_of_arg(arg: &str) -> Option<&str> {
    let (flag, value) = args::split(arg);
    let is_secret = SECRET_FLAG_WORDS.iter().any(|word| flag.contains(word)) && args::files(arg).is_empty();
    is_secret.then_some(value)
}

/// `text` without the `known` secrets, private keys, bootstrap tokens, JSON web tokens and passwords in URLs.
pub fn redact(text: &str, known: &[String]) -> String {
    let mut text = without_private_keys(text);
    for secret in known.iter().filter(|secret| secret.len() >= SECRET_BYTES_MIN) {
        text = text.replace(secret, REDACTED);
    }

    let text: String = text
        .split_inclusive("://")
        .enumerate()
        .map(|(index, piece)| if index == 0 { piece.to_owned() } else { without_user(piece) })
        .collect();
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"._-".contains(letter);
    let without_token = |piece: &str| {
        let word = piece.trim_end_matches(is_separator).trim_end_matches('.');
        if is_token(word) { piece.replacen(word, REDACTED, 1) } else { piece.to_owned() }
    };
    text.split_inclusive(is_separator).map(without_token).collect()
}

fn without_private_keys(text: &str) -> String {
    let mut kept = String::new();
    for piece in text.split_inclusive("PRIVATE KEY-----") {
        let is_key = kept.rsplit("-----").nth(1).is_some_and(|label| label.starts_with("BEGIN"));
        kept += if is_key { "\nREDACTED\n-----END PRIVATE KEY-----" } else { piece };
    }
    kept
}

/// `rest` follows a URL's scheme.
fn without_user(rest: &str) -> String {
    let end = rest.find(|letter: char| letter.is_whitespace() || "/\"'".contains(letter)).unwrap_or(rest.len());
    rest[..end].rfind('@').map_or_else(|| rest.to_owned(), |at| format!("{REDACTED}{}", &rest[at..]))
}

fn is_token(word: &str) -> bool {
    let lengths: Vec<_> = word.split('.').map(str::len).collect();
    (lengths == [6, 16] && !word.contains(['_', '-'])) || (lengths.len() == 3 && word.starts_with("eyJ"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_go_and_the_rest_stays() {
        for (text, expected) in [
            ("key: hunter22\n", "key: REDACTED\n"),
            ("join abcdef.0123456789abcdef@192.0.2.1/ff", "join REDACTED@192.0.2.1/ff"),
            ("Bearer eyJhbGc.eyJpc3M.c2ln.", "Bearer REDACTED."),
            ("me@host via http://a:b@proxy:3128/x@y", "me@host via http://REDACTED@proxy:3128/x@y"),
            (
                "-----BEGIN PRIVATE KEY-----\nMII\n-----END PRIVATE KEY-----\nb",
                "-----BEGIN PRIVATE KEY-----\nREDACTED\n-----END PRIVATE KEY-----\nb",
            ),
        ] {
            assert_eq!(redact(text, &["hunter22".into(), String::new()]), expected);
        }
        assert_eq!(["token=a", "token-auth-file=/a", "max-pods=3"].map(secret_of_arg), [Some("a"), None, None]);
    }
}
