//! The text that `xebec status` prints: a table of the masters, an empty line, the recovery points, and one finding a line.

/// What stands in place of the findings if there are none.
const NO_FINDING: &str = "Nothing needs attention.";
/// The beginning of the table, and of the message that goes with a failing exit code.
const TABLE_HEADER: &str = "MASTER";
const ERROR_PREFIX: &str = "xebec: ";
const RECOVERY_POINT: &str = "Recovery point: ";

/// The output of one run of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The master on which it ran.
    pub master: String,
    /// In their printed order. An indented line belongs to the one before it.
    pub findings: Vec<String>,
}

impl Status {
    /// `output` has both streams. Output that neither has a finding nor says that there is none is itself the finding.
    pub fn parse(master: &str, output: &str) -> Self {
        let from_table = output.lines().skip_while(|line| !line.starts_with(TABLE_HEADER));
        let after_table = from_table.skip_while(|line| !line.is_empty());

        let mut findings: Vec<String> = Vec::new();
        let mut is_content = false;
        for line in after_table.filter(|line| !line.trim().is_empty() && !line.starts_with(ERROR_PREFIX)) {
            match findings.last_mut() {
                _ if line == NO_FINDING => is_content = true,
                _ if line.starts_with(RECOVERY_POINT) => {}
                Some(last) if line.starts_with(char::is_whitespace) => *last = format!("{last} {}", line.trim()),
                _ => findings.push(line.to_owned()),
            }
        }

        if findings.is_empty() && !is_content {
            findings.push(output.split_whitespace().collect::<Vec<_>>().join(" "));
        }
        Self { master: master.to_owned(), findings }
    }
}

/// Where `text` first has `name` as a whole: `n1` is not in `n10`, nor in the pod `web-n1`. Case does not matter.
pub(super) fn position(text: &str, name: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '-';
    let is_whole = |at: &usize| !text[..*at].ends_with(is_part) && !text[at + name.len()..].starts_with(is_part);
    text.match_indices(&name.to_ascii_lowercase()).map(|(at, _)| at).find(is_whole)
}

/// What stands in backquotes, each with the words that follow it.
pub(super) fn quoted(finding: &str) -> Vec<(&str, &str)> {
    let pieces: Vec<&str> = finding.split('`').skip(1).collect();
    pieces.as_chunks().0.iter().map(|&[quoted, following]| (quoted, following)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(after_table: &str) -> Vec<String> {
        Status::parse("m1", &format!("warning: early\n\nMASTER  STORE\nm1  leader\nm2  down\n\n{after_table}")).findings
    }

    #[test]
    fn findings_follow_the_table_and_keep_their_indented_lines() {
        let text = "m2 is down: start it.\n  so n1 is too\nNo backup.\nxebec: the control plane is degraded\n";

        assert_eq!(findings(text), ["m2 is down: start it. so n1 is too", "No backup."]);
        assert!(findings("Nothing needs attention.\n").is_empty());
        assert!(findings("Recovery point: unknown\n\nNothing needs attention.\n").is_empty());
    }

    #[test]
    fn a_status_that_says_nothing_or_only_fails_is_not_content() {
        assert_eq!(Status::parse("m1", "xebec: no such\nfile\n").findings, ["xebec: no such file"]);
        assert_eq!(findings("").len(), 1);
    }

    #[test]
    fn a_name_counts_only_as_a_whole() {
        assert_eq!(position("n10, web-n1 and N1.", "n1"), Some(16));
        assert_eq!(position("at 10.77.0.110", "10.77.0.11"), None);
        assert_eq!(position("the quota shop/limit", "limit"), Some(15));
    }

    #[test]
    fn an_unclosed_backquote_quotes_nothing() {
        assert_eq!(quoted("run `a b` there, or `c`. `d"), [("a b", " there, or "), ("c", ". ")]);
    }
}
