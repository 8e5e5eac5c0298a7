//! The parameters of a node log query (KEP-2258), and the arguments of `journalctl` that follow from them.
//!
//! Each value becomes part of one argument, after an option's `=`, so that none can be taken for an option.

use http::StatusCode;
use jiff::Timestamp;
use xebec_api::field::{self, Path};

const SERVICES_MAX: usize = 4;
const SERVICE_BYTES_MAX: usize = 256;
const TAIL_LINES_MAX: i64 = 100_000;
const PATTERN_BYTES_MAX: usize = 4096;

/// A valid query.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// A path below the log directory.
    File(String),
    Services(Vec<String>, Filter),
}

/// Which entries of the journal are wanted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    tail_lines: Option<i64>,
    /// 0 is the current boot, and -1 the one before.
    boot: Option<i64>,
    /// Only `journalctl` checks its syntax, which is PCRE2's.
    pattern: Option<String>,
}

impl Query {
    /// `None` if no parameter belongs to a query. The error has upstream's status and text.
    pub(super) fn parse(pairs: &[(String, String)], has_path: bool) -> Result<Option<Self>, (StatusCode, String)> {
        let given: Vec<String> =
            pairs.iter().filter(|(name, _)| name == "query").map(|(_, value)| value.clone()).collect();
        let names = given.iter().filter(|name| !name.trim().is_empty()).cloned();
        let (mut files, services): (Vec<String>, Vec<String>) = names.partition(|name| name.contains(['/', '\\']));
        let has_names = !files.is_empty() || !services.is_empty();

        let mut errors = Vec::new();
        if !given.is_empty() && !has_names {
            errors.push(field::Error::invalid(&Path::new("query"), given, "may not be empty"));
        }
        let filter = Filter::parse(pairs, &mut errors);
        if !errors.is_empty() {
            return Err((StatusCode::BAD_REQUEST, field::aggregate(&errors)));
        }

        if !has_names && filter.is_empty() {
            return Ok(None);
        }
        if has_path {
            return Err((StatusCode::NOT_ACCEPTABLE, "path not allowed in query mode".to_owned()));
        }

        let errors =
            [service_errors(&services), combination_errors(&files, &services, &filter), filter.errors()].concat();
        if !errors.is_empty() {
            return Err((StatusCode::NOT_ACCEPTABLE, field::aggregate(&errors)));
        }
        Ok(Some(files.pop().map_or(Self::Services(services, filter), Self::File)))
    }
}

fn service_errors(services: &[String]) -> Vec<field::Error> {
    let path = Path::new("query");
    let mut errors = Vec::new();
    for name in services {
        if name.len() > SERVICE_BYTES_MAX {
            let detail = format!("length must be less than {SERVICE_BYTES_MAX}");
            errors.push(field::Error::invalid(&path, name.as_str(), detail));
        } else if !name.chars().all(|each| each.is_ascii_alphanumeric() || "-_.:@".contains(each)) {
            errors.push(field::Error::invalid(&path, name.as_str(), "input contains unsupported characters"));
        }
    }

    if services.len() > SERVICES_MAX {
        errors.push(field::Error::too_many(&path, services.len(), SERVICES_MAX));
    }
    errors
}

fn combination_errors(files: &[String], services: &[String], filter: &Filter) -> Vec<field::Error> {
    let path = Path::new("query");
    let error = match (files, services) {
        ([], []) => field::Error::required(&path, "cannot be empty with options"),
        ([], _) => return Vec::new(),
        ([_], []) if filter.is_empty() => return Vec::new(),
        ([_], []) => field::Error::invalid(&path, files.to_vec(), "cannot specify file with options"),
        (_, []) => field::Error::invalid(&path, files.to_vec(), "cannot specify more than one file"),
        _ => {
            let value = format!("[{}], [{}]", files.join(" "), services.join(" "));
            field::Error::invalid(&path, value, "cannot specify a file and service")
        }
    };
    vec![error]
}

/// The first value of a parameter, unless it is empty or has an error.
fn parameter<T: std::str::FromStr>(
    pairs: &[(String, String)],
    name: &str,
    detail: &str,
    errors: &mut Vec<field::Error>,
) -> Option<T> {
    let (_, value) = pairs.iter().find(|(key, _)| key == name).filter(|(_, value)| !value.is_empty())?;
    let parsed = value.parse().ok();
    if parsed.is_none() {
        errors.push(field::Error::invalid(&Path::new(name), value.as_str(), detail));
    }
    parsed
}

impl Filter {
    fn parse(pairs: &[(String, String)], errors: &mut Vec<field::Error>) -> Self {
        Self {
            since: parameter(pairs, "sinceTime", "invalid time format", errors),
            until: parameter(pairs, "untilTime", "invalid time format", errors),
            boot: parameter(pairs, "boot", "must be an integer", errors),
            tail_lines: parameter(pairs, "tailLines", "must be an integer", errors),
            pattern: parameter(pairs, "pattern", "", errors),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn errors(&self) -> Vec<field::Error> {
        let mut errors = Vec::new();
        if let (Some(since), Some(until)) = (self.since, self.until)
            && since > until
        {
            errors.push(field::Error::invalid(&Path::new("untilTime"), until.to_string(), "must be after `sinceTime`"));
        }
        if let Some(boot) = self.boot.filter(|boot| *boot > 0) {
            errors.push(field::Error::invalid(&Path::new("boot"), boot, "must be less than 1"));
        }
        if let Some(lines) = self.tail_lines.filter(|lines| !(0..=TAIL_LINES_MAX).contains(lines)) {
            let detail = format!("must be between 0 and {TAIL_LINES_MAX}, inclusive");
            errors.push(field::Error::invalid(&Path::new("tailLines"), lines, detail));
        }
        if self.pattern.as_ref().is_some_and(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
            errors.push(field::Error::too_long(&Path::new("pattern"), PATTERN_BYTES_MAX));
        }
        errors
    }

    pub(super) fn journalctl_arguments(&self, services: &[&str]) -> Vec<String> {
        let time = |time: Timestamp| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string();

        let mut arguments = Vec::from(["--utc", "--no-pager", "--output=short-precise"].map(String::from));
        arguments.extend(self.since.map(|since| format!("--since={}", time(since))));
        arguments.extend(self.until.map(|until| format!("--until={}", time(until))));
        arguments.extend(self.tail_lines.map(|lines| format!("--lines={lines}")));
        arguments.extend(self.boot.map(|boot| format!("--boot={boot}")));
        arguments.extend(self.pattern.as_ref().map(|pattern| format!("--grep={pattern}")));
        arguments.extend(services.iter().map(|service| format!("--unit={service}")));
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::query_pairs;

    fn parse(query: &str) -> Result<Option<Query>, (StatusCode, String)> {
        Query::parse(&query_pairs(query), false)
    }

    #[test]
    fn every_value_stays_within_the_argument_of_its_option() {
        let query = "query=--all&pattern=a+--follow&boot=-1&tailLines=3&sinceTime=2026-01-02T03:04:05%2B01:00";
        let Ok(Some(Query::Services(services, filter))) = parse(query) else { panic!("not a query of services") };

        assert_eq!(
            filter.journalctl_arguments(&[services[0].as_str()])[3..],
            ["--since=2026-01-02 02:04:05 UTC", "--lines=3", "--boot=-1", "--grep=a --follow", "--unit=--all"]
        );
    }

    #[test]
    fn a_name_with_a_slash_is_a_file_and_other_parameters_are_no_query() {
        assert_eq!(parse("query=/syslog"), Ok(Some(Query::File("/syslog".into()))));
        assert_eq!(parse("timeout=5s&boot="), Ok(None));
    }

    #[test]
    fn an_invalid_query_is_rejected_with_its_reason() {
        for (query, status, reason) in [
            ("query", 400, "query: Invalid value: [\"\"]: may not be empty"),
            ("query=a&sinceTime=today", 400, "invalid time format"),
            ("query=a&tailLines=few", 400, "must be an integer"),
            ("boot=0", 406, "cannot be empty with options"),
            ("query=a*", 406, "input contains unsupported characters"),
            ("query=a&query=b&query=c&query=d&query=e", 406, "must have at most 4 items"),
            ("query=a&query=/b", 406, "cannot specify a file and service"),
            ("query=/a&query=/b", 406, "cannot specify more than one file"),
            ("query=/a&tailLines=1", 406, "cannot specify file with options"),
            ("query=a&boot=1", 406, "must be less than 1"),
            ("query=a&tailLines=100001", 406, "must be between 0 and 100000"),
            ("query=a&sinceTime=2026-01-02T00:00:00Z&untilTime=2026-01-01T00:00:00Z", 406, "must be after"),
        ] {
            let (found, message) = parse(query).unwrap_err();
            assert!(found.as_u16() == status && message.contains(reason), "{query}: {found} {message}");
        }

        assert_eq!(Query::parse(&query_pairs("query=a"), true).unwrap_err().1, "path not allowed in query mode");
    }
}
