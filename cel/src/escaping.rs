//! Property names that are no CEL identifiers, such as `x-y`, are escaped in expressions (apiserver
//! `pkg/cel/escaping.go`).

/// Words that cannot name a variable or a global function.
pub(super) const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

const ESCAPES: [(&str, &str); 4] = [("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/")];

/// The property name that an escaped field name stands for; `None` if nothing in it is escaped.
pub(crate) fn unescape(field: &str) -> Option<String> {
    if !field.contains("__") {
        return None;
    }

    let word = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(word) = word.filter(|word| RESERVED.contains(word)) {
        return Some(word.to_owned());
    }

    let mut name = String::new();
    let mut rest = field;
    while let Some(next) = rest.chars().next() {
        match ESCAPES.iter().find(|(escape, _)| rest.starts_with(escape)) {
            Some((escape, plain)) => {
                name.push_str(plain);
                rest = &rest[escape.len()..];
            }
            None => {
                name.push(next);
                rest = &rest[next.len_utf8()..];
            }
        }
    }
    Some(name)
}
