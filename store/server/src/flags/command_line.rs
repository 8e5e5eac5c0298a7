//! Normalizes etcd-style command lines and environment variables for clap.
//!
//! etcd parses flags with Go's `flag` and its tools with `pflag`, so operators write `-name` for `--name`, `=1` or `=F`
//! for booleans, names from earlier releases, and empty variables. These forms are rewritten here. Unknown arguments
//! pass through unchanged for clap to report.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

use clap::{Arg, ArgAction, Command};

use super::etcd_compat::{current_name, older_names};

/// Environment variables.
pub(crate) type Environment = BTreeMap<OsString, OsString>;

/// Prefix of a member's environment variables.
pub(crate) const MEMBER_PREFIX: &str = "ETCD_";
/// Flags whose variables etcd does not read (`server/etcdmain/config.go`, `configFromCmdLine`): images of it have `ETCD_VERSION`.
const NO_VARIABLE: &[&str] = &["version"];
/// Flags for which an empty value is meaningful. `--auth-token=` disables tokens (etcd `server/auth/store.go`,
/// `NewTokenProvider`); any other empty flag counts as unset.
const EMPTY_COUNTS: &[&str] = &["auth-token"];

/// A parsed command line.
pub(crate) struct Line<'c> {
    command: &'c Command,
    /// Each flag once, with its last value.
    flags: Vec<(&'c Arg, OsString)>,
    /// Positional arguments and unknown flags.
    others: Vec<OsString>,
}

impl<'c> Line<'c> {
    /// Parses the arguments after the command name against the command's flags.
    pub fn new(command: &'c Command, words: impl IntoIterator<Item = OsString>) -> Self {
        let mut flags = Vec::new();
        let mut others = Vec::new();
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            if word == "--" {
                others.push(word);
                others.extend(words);
                break;
            }

            let Some((arg, value)) = split(&word).and_then(|(name, value)| Some((find(command, name)?, value))) else {
                others.push(unknown(command, word));
                continue;
            };

            let value = match value {
                Some(value) => Some(value.to_owned()),
                None if is_switch(arg) => Some("true".into()),
                None => words.next(),
            };
            match value {
                Some(value) => set(&mut flags, arg, value),
                // Let clap report the missing value.
                None => others.extend(arg.get_long().map(|long| OsString::from(format!("--{long}")))),
            }
        }

        Self { command, flags, others }
    }

    /// Whether there are flags only, and all of them are known.
    pub fn has_only_flags(&self) -> bool {
        self.others.is_empty()
    }

    /// Adds flags from the environment that are not on the command line. Empty variables are ignored (etcd
    /// `pkg/flags/flag.go`, `setFlagFromEnv`).
    pub fn with_environment(mut self, prefix: &str, environment: &Environment) -> Self {
        let command = self.command;
        for arg in command.get_arguments() {
            let is_given = self.flags.iter().any(|(known, _)| known.get_id() == arg.get_id());
            let Some(long) = arg.get_long().filter(|long| !is_given && !NO_VARIABLE.contains(long)) else { continue };
            let mut names = std::iter::once(long).chain(older_names(long));
            let said =
                |name: &str| environment.get(OsStr::new(&variable(prefix, name))).filter(|value| !value.is_empty());
            if let Some(value) = names.find_map(said) {
                self.flags.push((arg, value.clone()));
            }
        }
        self
    }

    /// Drops flags that `command` does not have.
    pub fn only_of(mut self, command: &Command) -> Self {
        self.flags.retain(|(arg, _)| arg.get_long().is_some_and(|long| find(command, long).is_some()));
        self
    }

    /// The arguments for clap.
    pub fn into_words(self) -> Vec<OsString> {
        let flags = self.flags.into_iter().filter_map(|(arg, value)| flag(arg, &value));
        flags.chain(self.others).collect()
    }
}

/// Splits an argument into flag name and inline value: `--name`, `-name`, `--name=value`.
pub(crate) fn split(word: &OsStr) -> Option<(&str, Option<&OsStr>)> {
    let bytes = word.as_bytes();
    let text = bytes.strip_prefix(b"--").or_else(|| bytes.strip_prefix(b"-"))?;
    let end = text.iter().position(|byte| *byte == b'=').unwrap_or(text.len());
    let name = std::str::from_utf8(&text[..end]).ok().filter(|name| !name.is_empty())?;
    Some((name, text.get(end + 1..).map(OsStr::from_bytes)))
}

/// The flag that has this name, or had it in an earlier release of etcd.
pub(crate) fn find<'c>(command: &'c Command, name: &str) -> Option<&'c Arg> {
    let name = current_name(name);
    let is_letter = |arg: &Arg| arg.get_short().is_some_and(|letter| name.chars().eq([letter]));
    command.get_arguments().find(|arg| arg.get_long() == Some(name) || is_letter(arg))
}

/// Whether a flag's value is optional, so that it does not consume the next argument.
pub(crate) fn is_switch(arg: &Arg) -> bool {
    !arg.get_action().takes_values() || arg.get_num_args().is_some_and(|count| count.min_values() == 0)
}

/// Spells an unknown argument for clap's error message: `-foo` is `--foo` to Go, but separate short flags to clap.
fn unknown(command: &Command, word: OsString) -> OsString {
    let Some((name, _)) = split(&word) else { return word };
    let has_one_dash = !word.as_bytes().starts_with(b"--");
    // As in `-wjson`.
    let begins_with_letter = command.get_arguments().any(|arg| arg.get_short() == name.chars().next());
    if !has_one_dash || name.len() == 1 || begins_with_letter {
        return word;
    }
    let mut dashed = OsString::from("-");
    dashed.push(word);
    dashed
}

fn set<'c>(flags: &mut Vec<(&'c Arg, OsString)>, arg: &'c Arg, value: OsString) {
    flags.retain(|(known, _)| known.get_id() != arg.get_id());
    flags.push((arg, value));
}

/// A flag in clap's syntax; `None` if it counts as unset.
fn flag(arg: &Arg, value: &OsStr) -> Option<OsString> {
    let long = arg.get_long()?;
    let switch = value.to_str().and_then(truth).filter(|_| is_switch(arg));
    let value = match (switch, value.to_str()) {
        (Some(true), _) if matches!(arg.get_action(), ArgAction::SetTrue) => return Some(format!("--{long}").into()),
        (Some(false), _) if matches!(arg.get_action(), ArgAction::SetTrue) => return None,
        (Some(truth), _) => truth.to_string().into(),
        // As etcd reads lists of URLs (`client/pkg/types/urls.go`).
        (None, Some(text)) if arg.get_value_delimiter().is_some() => {
            text.split(',').map(str::trim).collect::<Vec<_>>().join(",").into()
        }
        (None, _) => value.to_owned(),
    };

    if value.is_empty() && !EMPTY_COUNTS.contains(&long) {
        return None;
    }

    let mut word = OsString::from(format!("--{long}="));
    word.push(value);
    Some(word)
}

/// Parses a boolean as Go does (`strconv.ParseBool`).
pub(super) fn truth(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The variable of a flag (etcd `pkg/flags/flag.go`, `FlagToEnv`).
fn variable(prefix: &str, name: &str) -> String {
    format!("{prefix}{}", name.to_uppercase().replace('-', "_"))
}

/// Names of `ETCD_*` variables that match no flag, such as misspellings. Their values are left out, since they may be
/// secrets.
pub(crate) fn unrecognized<'v>(command: &Command, names: impl IntoIterator<Item = &'v OsString>) -> Vec<&'v str> {
    let is_known = |flag: &str| find(command, &flag.to_lowercase().replace('_', "-")).is_some();
    let names = names.into_iter().filter_map(|name| name.to_str());
    names.filter(|name| name.strip_prefix(MEMBER_PREFIX).is_some_and(|flag| !is_known(flag))).collect()
}

#[cfg(test)]
mod tests {
    use clap::Args;

    use super::*;
    use crate::Flags;

    fn words(line: &[&str], environment: &[(&str, &str)]) -> Vec<String> {
        let command = Flags::augment_args(Command::new("store"));
        let environment = environment.iter().map(|(name, value)| (name.into(), value.into())).collect();
        let line = Line::new(&command, line.iter().map(Into::into)).with_environment(MEMBER_PREFIX, &environment);
        line.into_words().into_iter().map(|word| word.into_string().unwrap()).collect()
    }

    #[test]
    fn arguments_are_parsed_as_go_parses_them() {
        for (line, expected) in [
            (&["-name", "m1", "--data-dir=x"][..], &["--name=m1", "--data-dir=x"][..]),
            (&["--name", "-m1", "-name=a=b"], &["--name=a=b"]),
            (&["--client-cert-auth", "--auto-tls=1"], &["--client-cert-auth=true", "--auto-tls=true"]),
            (&["-client-cert-auth=F", "--auto-tls=maybe"], &["--client-cert-auth=false", "--auto-tls=maybe"]),
            (&["--trusted-ca-file=a", "--trusted-ca-file", ""], &[]),
            (&["--auth-token="], &["--auth-token="]),
            (&["--listen-peer-urls", "http://a:1, http://b:2"], &["--listen-peer-urls=http://a:1,http://b:2"]),
            (&["--experimental-watch-progress-notify-interval=5s"], &["--watch-progress-notify-interval=5s"]),
            (&["-nonsense", "x"], &["--nonsense", "x"]),
            (&["-h", "-help", "--name"], &["-h", "--help", "--name"]),
            (&["--", "-name"], &["--", "-name"]),
        ] {
            assert_eq!(words(line, &[]), expected, "{line:?}");
        }
    }

    #[test]
    fn variables_fill_in_unset_flags_and_empty_ones_are_ignored() {
        let environment = [
            ("ETCD_NAME", "m1"),
            ("ETCD_CERT_FILE", ""),
            ("ETCD_CLIENT_CERT_AUTH", "True"),
            ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"),
            ("ETCD_MAX_LEARNERS", "2"),
            ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "3"),
            ("ETCD_VERSION", "v3.5.0"),
            ("NAME", "other"),
        ];
        let mut found = words(&[], &environment);
        found.sort();
        assert_eq!(found, ["--client-cert-auth=true", "--initial-corrupt-check=true", "--max-learners=2", "--name=m1"]);
        assert_eq!(words(&["--name=m2"], &environment[..1]), ["--name=m2"]);
        assert_eq!(words(&["--name="], &environment[..1]), Vec::<String>::new(), "the line has the last word");
    }

    #[test]
    fn unrecognized_variables_are_found() {
        let command = Flags::augment_args(Command::new("store"));
        let names =
            ["ETCD_NAME", "ETCD_NMAE", "ETCD_EXPERIMENTAL_MAX_LEARNERS", "ETCDCTL_API", "PATH"].map(OsString::from);
        assert_eq!(unrecognized(&command, &names), ["ETCD_NMAE"]);
    }

    #[test]
    fn clap_reads_no_variables_by_itself() {
        // clap would treat an empty variable as an empty value.
        let command = Flags::augment_args(Command::new("store"));
        let with_variable = command.get_arguments().filter(|arg| arg.get_env().is_some());
        assert_eq!(with_variable.map(|arg| arg.get_id().as_str()).collect::<Vec<_>>(), Vec::<&str>::new());
    }
}
