//! The files that `fileKeyRef` reads (KEP-3721): lines of `NAME='value'`, a subset of the shell's syntax.

const BLANKS: [char; 2] = [' ', '\t'];

/// A line that is not an assignment. It quotes nothing of the file, which may hold secrets.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid environment variable format at line {line}: {problem}")]
pub struct SyntaxError {
    line: usize,
    problem: &'static str,
}

/// The first value of `key`. An empty value counts as none.
///
/// # Errors
/// A line up to that assignment is invalid.
pub fn lookup(text: &str, key: &str) -> Result<Option<String>, SyntaxError> {
    let mut lines = text.lines().zip(1..);
    while let Some((content, line)) = lines.next() {
        let invalid = |problem| SyntaxError { line, problem };
        if is_comment(content) {
            continue;
        }

        let (name, rest) = content.trim_start_matches(BLANKS).split_once('=').ok_or(invalid("missing '='"))?;
        if name.is_empty() || name.ends_with(BLANKS) {
            return Err(invalid("a name must directly precede '='"));
        }

        // As in a shell, a blank after the sign ends an empty value.
        let mut value = String::new();
        if !rest.starts_with(BLANKS) {
            let mut rest = rest.strip_prefix('\'').ok_or(invalid("value must be enclosed in single quotes"))?;
            let (last, after) = loop {
                if let Some(parts) = rest.split_once('\'') {
                    break parts;
                }
                value.extend([rest, "\n"]);
                rest = lines.next().ok_or(invalid("unclosed single quote"))?.0;
            };
            if !is_comment(after) {
                return Err(invalid("unexpected content after closing quote"));
            }
            value.push_str(last);
        }

        if name == key {
            return Ok((!value.is_empty()).then_some(value));
        }
    }
    Ok(None)
}

fn is_comment(text: &str) -> bool {
    matches!(text.trim_start_matches(BLANKS).chars().next(), None | Some('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_literal_and_may_span_lines() {
        let text = "# note\n\n  A='$x \\n' # why\nB='1\nC=2'\nD= 'x'\nA='again'\n";
        let values = ["A", "B", "C", "D"].map(|key| lookup(text, key).unwrap());
        assert_eq!(values, [Some("$x \\n".into()), Some("1\nC=2".into()), None, None]);
    }

    #[test]
    fn an_error_names_its_line() {
        for bad in ["A", "='x'", "A ='x'", "A=x", "A='x", "A='x'y"] {
            assert_eq!(lookup(&format!("Z='z'\n{bad}"), "A").unwrap_err().line, 2, "{bad}");
        }
    }
}
