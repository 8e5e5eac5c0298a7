//! String functions: CEL's own, cel-go's `ext.Strings` and Kubernetes' regex library. Indexes count characters.

use crate::compare::length;
use crate::value::Outcome;
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "
    contains startsWith endsWith matches(string, string) bool
    charAt(string, int) string
    indexOf lastIndexOf(string, string) int
    indexOf lastIndexOf(string, string, int) int
    lowerAscii upperAscii trim reverse strings.quote(string) string
    replace(string, string, string) string
    replace(string, string, string, int) string
    split findAll(string, string) list<string>
    split findAll(string, string, int) list<string>
    substring(string, int) string
    substring(string, int, int) string
    find(string, string) string
    jsonpatch.escapeKey(string) string
";

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    use Value::{Bool, Int, String};
    let [String(text), rest @ ..] = args else { return Err(Error::NoSuchOverload) };
    let read = if matches!(name, "startsWith" | "endsWith") { rest } else { args };
    if !matches!(name, "matches" | "find" | "findAll") {
        budget.charge(read.iter().map(length).sum())?;
    }

    // A negative or missing count is no limit.
    let limit = match rest.last() {
        Some(Int(count)) => usize::try_from(*count).unwrap_or(usize::MAX),
        _ => usize::MAX,
    };
    let copy = |part: &str| Value::string(part, budget);
    match (name, rest) {
        ("contains", [String(part)]) => Ok(Bool(text.contains(&**part))),
        ("startsWith", [String(part)]) => Ok(Bool(text.starts_with(&**part))),
        ("endsWith", [String(part)]) => Ok(Bool(text.ends_with(&**part))),
        ("matches", [String(pattern)]) => budget.pattern(pattern)?.is_match(text, budget).map(Bool),
        ("find", [String(pattern)]) => copy(budget.pattern(pattern)?.find_all(text, 1, budget)?.first().unwrap_or(&"")),
        ("findAll", [String(pattern), ..]) => {
            Value::list(budget.pattern(pattern)?.find_all(text, limit, budget)?.into_iter().map(copy), budget)
        }
        ("charAt", [Int(index)]) => {
            let tail = &text[byte_offset(text, *index)?..];
            copy(&tail[..tail.chars().next().map_or(0, char::len_utf8)])
        }
        ("indexOf" | "lastIndexOf", [String(part), from @ ..]) => index_of(name, text, part, from).map(Int),
        ("lowerAscii", []) => Ok(Value::prepaid_string(text.to_ascii_lowercase())),
        ("upperAscii", []) => Ok(Value::prepaid_string(text.to_ascii_uppercase())),
        ("trim", []) => Ok(Value::prepaid_string(text.trim().to_owned())),
        ("reverse", []) => Ok(Value::prepaid_string(text.chars().rev().collect())),
        ("strings.quote", []) => copy(&quote(text)),
        ("jsonpatch.escapeKey", []) => copy(&text.replace('~', "~0").replace('/', "~1")),
        ("replace", [String(old), String(new), ..]) => {
            budget.charge(text.matches(&**old).take(limit).count().saturating_mul(new.len()))?;
            Ok(Value::prepaid_string(text.replacen(&**old, new, limit)))
        }
        ("split", [String(separator), ..]) if separator.is_empty() => {
            Value::list(characters(text, limit).map(copy), budget)
        }
        ("split", [String(separator), ..]) => Value::list(text.splitn(limit, &**separator).map(copy), budget),
        ("substring", [Int(start)]) => Ok(Value::prepaid_string(text[byte_offset(text, *start)?..].to_owned())),
        ("substring", [Int(start), Int(end)]) => {
            let invalid = || Error::new(format!("invalid substring range. start: {start}, end: {end}"));
            let part = text.get(byte_offset(text, *start)?..byte_offset(text, *end)?).ok_or_else(invalid)?;
            Ok(Value::prepaid_string(part.to_owned()))
        }
        _ => Err(Error::NoSuchOverload),
    }
}

/// Where a character begins; the index may be that of the end.
fn byte_offset(text: &str, index: i64) -> Result<usize, Error> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
    let found = usize::try_from(index).ok().and_then(|index| offsets.nth(index));
    found.ok_or_else(|| Error::new(format!("index out of range: {index}")))
}

fn index_of(name: &str, text: &str, part: &str, from: &[Value<'_>]) -> Result<i64, Error> {
    let from = match from {
        [Value::Int(index)] => Some(byte_offset(text, (*index).min(text.chars().count() as i64))?),
        _ => None,
    };

    let found = if name == "indexOf" {
        let start = from.unwrap_or(0);
        text[start..].find(part).map(|offset| start + offset)
    } else {
        let end = from.map_or(text.len(), |start| text.floor_char_boundary(start + part.len()));
        text[..end].rfind(part)
    };
    Ok(found.map_or(-1, |offset| text[..offset].chars().count() as i64))
}

/// Each character by itself; the last of `limit` parts is the rest.
fn characters(text: &str, limit: usize) -> impl Iterator<Item = &str> {
    text.char_indices().take(limit).enumerate().map(move |(index, (start, character))| {
        if index + 1 == limit { &text[start..] } else { &text[start..start + character.len_utf8()] }
    })
}

pub(super) fn quote(text: &str) -> String {
    const ESCAPED: &str = "\x07\x08\x0c\n\r\t\x0b\\\"";
    const LETTERS: &[u8] = b"abfnrtv\\\"";

    let mut quoted = String::from('"');
    for character in text.chars() {
        match ESCAPED.find(character) {
            Some(position) => quoted.extend(['\\', char::from(LETTERS[position])]),
            None => quoted.push(character),
        }
    }
    quoted + "\""
}
