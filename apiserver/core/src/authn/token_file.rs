//! The static token file: one line of CSV per token, `token,user,uid[,"group,group"]`.

use crate::User;
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;

/// Users by the digest of their token, so that the time of a lookup says nothing about the tokens.
#[derive(Default)]
pub struct TokenFile(HashMap<[u8; 32], User>);

/// An invalid line, counted from 1. `problem` is a fixed text, so that it cannot quote a token.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct TokenFileError {
    line: usize,
    problem: &'static str,
}

impl TokenFile {
    /// Parses the file.
    ///
    /// # Errors
    /// The number of the first invalid line and the reason, without its content.
    pub fn from_csv(text: &str) -> Result<Self, TokenFileError> {
        let mut users = HashMap::new();
        for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty()) {
            let invalid = |problem| TokenFileError { line: index + 1, problem };
            let fields = split_csv(line).ok_or_else(|| invalid("misplaced or unclosed quote"))?;
            let (token, name, uid, groups) = match &fields[..] {
                [token, name, uid] => (token, name, uid, ""),
                [token, name, uid, groups] => (token, name, uid, groups.as_str()),
                _ => return Err(invalid("expected token,user,uid and optionally one quoted list of groups")),
            };
            if token.is_empty() || name.is_empty() {
                return Err(invalid("the token and the user name must not be empty"));
            }

            let groups = groups.split(',').filter(|group| !group.is_empty()).map(str::to_owned).collect();
            let user = User { name: name.clone(), uid: uid.clone(), groups, ..User::default() };
            if users.insert(Sha256::digest(token).into(), user).is_some() {
                return Err(invalid("duplicate token"));
            }
        }
        Ok(Self(users))
    }

    /// The user of a token.
    pub fn user(&self, token: &str) -> Option<&User> {
        if self.0.is_empty() { None } else { self.0.get(&<[u8; 32]>::from(Sha256::digest(token))) }
    }
}

/// The fields of one record (RFC 4180).
fn split_csv(line: &str) -> Option<Vec<String>> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars().peekable();
    let mut is_quoted = false;

    while let Some(character) = characters.next() {
        match (character, is_quoted) {
            ('"', false) if field.is_empty() => is_quoted = true,
            ('"', true) if characters.next_if_eq(&'"').is_some() => field.push('"'),
            ('"', true) if matches!(characters.peek(), None | Some(',')) => is_quoted = false,
            ('"', _) => return None,
            (',', false) => fields.push(std::mem::take(&mut field)),
            _ => field.push(character),
        }
    }

    fields.push(field);
    (!is_quoted).then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_map_to_users_with_groups() {
        let file = TokenFile::from_csv("t1,ann,1\r\n\nt2,\"b\"\"o\",2,\"a,b\"\n").unwrap();
        assert_eq!(file.user("t1").unwrap().name, "ann");
        assert_eq!(file.user("t2"), Some(&User { uid: "2".into(), ..User::new("b\"o", &["a", "b"]) }));
        assert_eq!(file.user("t3"), None);
    }

    #[test]
    fn invalid_lines_are_named_but_not_quoted() {
        for text in ["secret,a", "secret,a,1,g1,g2", "secret,a,1,\"g", ",a,1", "secret,a,1\nsecret,b,2"] {
            let error = TokenFile::from_csv(text).err().unwrap().to_string();
            assert!(error.starts_with("line ") && !error.contains("secret"), "{error}");
        }
    }
}
