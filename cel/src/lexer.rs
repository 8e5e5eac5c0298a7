//! Splits an expression into tokens (CEL language definition, "Lexis").

use super::error::{Issue, excerpt};

/// Two-character symbols first: the first match is taken.
const SYMBOLS: [&str; 24] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",", "(", ")", "[", "]",
    "{", "}",
];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token<'s> {
    /// Without its sign, which is a symbol.
    Int(u64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
    Word(&'s str),
    Symbol(&'static str),
    End,
}

#[derive(Debug)]
pub(super) struct Lexeme<'s> {
    pub(super) token: Token<'s>,
    pub(super) offset: usize,
    pub(super) text: &'s str,
}

/// All tokens; the last is [`Token::End`].
pub(super) fn tokenize(source: &str) -> Result<Vec<Lexeme<'_>>, Issue> {
    let mut lexemes = Vec::new();
    let mut rest = source;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', '\x0c']);
        let offset = source.len() - rest.len();
        if rest.is_empty() {
            lexemes.push(Lexeme { token: Token::End, offset, text: "<EOF>" });
            return Ok(lexemes);
        }
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, next)| next);
            continue;
        }

        let Some((token, length)) = token(rest) else {
            let word = excerpt(rest.split_whitespace().next().unwrap_or(rest));
            return Err(Issue::syntax(offset, format_args!("token recognition error at: '{word}'")));
        };
        lexemes.push(Lexeme { token, offset, text: &rest[..length] });
        rest = &rest[length..];
    }
}

/// The first token of `rest` and its length.
fn token(rest: &str) -> Option<(Token<'_>, usize)> {
    let bytes = rest.as_bytes();
    if bytes[0].is_ascii_digit() || bytes[0] == b'.' && bytes.get(1).is_some_and(u8::is_ascii_digit) {
        return number(rest);
    }

    let word = &rest[..span(rest, |byte| byte.is_ascii_alphanumeric() || byte == b'_')];
    let is_prefix = ["", "r", "b", "br", "rb"].iter().any(|prefix| word.eq_ignore_ascii_case(prefix));
    if is_prefix && rest[word.len()..].starts_with(['"', '\'']) {
        let is_bytes = word.contains(['b', 'B']);
        let (content, length) = quoted(&rest[word.len()..], word.contains(['r', 'R']), is_bytes)?;
        let token = if is_bytes { Token::Bytes(content) } else { Token::String(String::from_utf8(content).ok()?) };
        return Some((token, word.len() + length));
    }

    if !word.is_empty() {
        return Some((Token::Word(word), word.len()));
    }
    SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol)).map(|symbol| (Token::Symbol(symbol), symbol.len()))
}

fn span(text: &str, belongs: impl Fn(u8) -> bool) -> usize {
    text.bytes().take_while(|byte| belongs(*byte)).count()
}

fn number(rest: &str) -> Option<(Token<'_>, usize)> {
    let integer = |value: u64, end: usize| {
        if rest[end..].starts_with(['u', 'U']) { (Token::Uint(value), end + 1) } else { (Token::Int(value), end) }
    };

    if let Some(hex) = rest.strip_prefix("0x") {
        let length = span(hex, |byte| byte.is_ascii_hexdigit());
        return Some(integer(u64::from_str_radix(&hex[..length], 16).ok()?, 2 + length));
    }

    let digits = |from: usize| span(&rest[from..], |byte| byte.is_ascii_digit());
    let whole = digits(0);
    let mut end = whole;
    if rest[end..].starts_with('.') && digits(end + 1) > 0 {
        end += 1 + digits(end + 1);
    }
    if rest[end..].starts_with(['e', 'E']) {
        let exponent = end + 1 + usize::from(rest[end + 1..].starts_with(['+', '-']));
        if digits(exponent) > 0 {
            end = exponent + digits(exponent);
        }
    }

    if end == whole {
        return Some(integer(rest[..end].parse().ok()?, end));
    }
    rest[..end].parse().ok().filter(|value: &f64| value.is_finite()).map(|value| (Token::Double(value), end))
}

/// The content of a string or bytes literal, and its length with the quotes.
fn quoted(text: &str, is_raw: bool, is_bytes: bool) -> Option<(Vec<u8>, usize)> {
    let is_triple = text.starts_with("'''") || text.starts_with(r#"""""#);
    let (quote, mut rest) = text.split_at(if is_triple { 3 } else { 1 });

    let mut content = Vec::new();
    while !rest.starts_with(quote) {
        let next = rest.chars().next().filter(|next| is_triple || !matches!(next, '\n' | '\r'))?;
        rest = &rest[next.len_utf8()..];

        let mut character = next;
        if next == '\\' && !is_raw {
            let (code, length) = escape(rest)?;
            let is_unicode = rest.starts_with(['u', 'U']);
            rest = &rest[length..];
            if is_bytes {
                if is_unicode {
                    return None;
                }
                content.push(u8::try_from(code).ok()?);
                continue;
            }
            character = char::from_u32(code)?;
        }
        content.extend(character.encode_utf8(&mut [0; 4]).bytes());
    }
    Some((content, text.len() - rest.len() + quote.len()))
}

/// The code of the escape sequence after a backslash, and its length.
fn escape(rest: &str) -> Option<(u32, usize)> {
    let numeric = |from: usize, to: usize, radix: u32| {
        let digits = rest.get(from..to).filter(|digits| !digits.starts_with('+'))?;
        Some((u32::from_str_radix(digits, radix).ok()?, to))
    };

    let code = match rest.chars().next()? {
        'x' | 'X' => return numeric(1, 3, 16),
        'u' => return numeric(1, 5, 16),
        'U' => return numeric(1, 9, 16),
        '0'..='3' => return numeric(0, 3, 8),
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        same @ ('\\' | '?' | '"' | '\'' | '`') => same,
        _ => return None,
    };
    Some((code.into(), 1))
}
