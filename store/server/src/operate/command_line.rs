//! Normalizes the command line of `xebec store`, which follows the syntax of etcd, etcdctl or etcdutl (`flags::Line`).

use std::ffi::OsString;

use clap::{Arg, Args, Command};

use super::{ClientFlags, StoreCommand};
use crate::flags::{Environment, Line, MEMBER_PREFIX, find, is_switch, split};

/// The subcommand that etcd's tools also have, and the prefix of their environment variables.
const TOOLS_COMMAND: &str = "snapshot";
const TOOLS_PREFIX: &str = "ETCDCTL_";
/// Flags of etcd's tools that have no effect here, and whether their value is optional (etcd `etcdctl/ctlv3/ctl.go`,
/// `etcdutl/ctl.go`, `etcdutl/etcdutl/snapshot_command.go`).
const IGNORED_FLAGS: &[(&str, bool)] = &[
    ("debug", true),
    ("hex", true),
    ("insecure-discovery", true),
    // Connections are short, and are probed by the server.
    ("keepalive-time", false),
    ("keepalive-timeout", false),
    // A snapshot comes in parts of 32 KiB.
    ("max-request-bytes", false),
    ("max-recv-bytes", false),
    // bbolt's mmap size and file lock timeout.
    ("initial-memory-map-size", false),
    ("timeout", false),
];

/// The arguments of `xebec` for clap. Those of `xebec store` are normalized from etcd's syntax and completed from the
/// environment; all others are unchanged.
pub fn command_line(
    words: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Vec<OsString> {
    let mut words = words.into_iter();
    let mut line: Vec<OsString> = words.by_ref().take(2).collect();
    if line.get(1).is_none_or(|component| component != "store") {
        line.extend(words);
        return line;
    }

    let environment = environment.into_iter().collect();
    let store = StoreCommand::augment_args(Command::new("store"));
    let tools = tools();
    let Called { command, names, words } = called(&store, &tools, words);

    line.extend(names.iter().cloned());
    line.extend(match names.first() {
        None => of_member(command, words, &environment),
        Some(name) if name == TOOLS_COMMAND => of_tool(command, &tools, words, &environment),
        Some(_) => Line::new(command, words).with_environment(TOOLS_PREFIX, &environment).into_words(),
    });
    line
}

fn of_member(store: &Command, words: Vec<OsString>, environment: &Environment) -> Vec<OsString> {
    let line = Line::new(store, words);
    // An invalid command line or a help request needs no environment.
    let line = if line.has_only_flags() { line.with_environment(MEMBER_PREFIX, environment) } else { line };
    line.into_words()
}

fn of_tool(command: &Command, tools: &Command, words: Vec<OsString>, environment: &Environment) -> Vec<OsString> {
    let is_new = |arg: &&Arg| arg.get_long().is_some_and(|long| find(command, long).is_none());
    let all = tools.get_arguments().filter(is_new).fold(command.clone(), |all, arg| all.arg(arg.clone()));
    Line::new(&all, words).with_environment(TOOLS_PREFIX, environment).only_of(command).into_words()
}

/// The global flags of etcd's tools, accepted before and after a subcommand.
fn tools() -> Command {
    let command = ClientFlags::augment_args(Command::new("etcdctl"));
    let command = command.arg(Arg::new("write-out").short('w').long("write-out"));
    IGNORED_FLAGS.iter().fold(command, |command, (name, is_switch)| {
        let arg = Arg::new(*name).long(*name);
        command.arg(if *is_switch { arg.num_args(0..=1) } else { arg })
    })
}

/// The subcommand that a command line selects.
struct Called<'c> {
    command: &'c Command,
    /// The subcommand path; empty when running a member.
    names: Vec<OsString>,
    /// All other arguments.
    words: Vec<OsString>,
}

/// Finds the subcommand, skipping any flags before it.
fn called<'c>(store: &'c Command, tools: &Command, words: impl IntoIterator<Item = OsString>) -> Called<'c> {
    let mut called = Called { command: store, names: Vec::new(), words: Vec::new() };
    let mut words = words.into_iter();

    while called.command.has_subcommands()
        && let Some(word) = words.next()
    {
        if let Some((name, value)) = split(&word) {
            let arg = find(tools, name).or_else(|| find(store, name));
            let has_value_behind = value.is_none() && arg.is_some_and(|arg| !is_switch(arg));
            called.words.push(word);
            called.words.extend(words.by_ref().take(usize::from(has_value_behind)));
        } else if let Some(below) = called.command.find_subcommand(&word) {
            called.command = below;
            called.names.push(word);
        } else {
            called.words.push(word);
            break;
        }
    }

    called.words.extend(words);
    called
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str, environment: &[(&str, &str)]) -> String {
        let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
        let words = command_line(text.split(' ').map(Into::into), environment);
        words.into_iter().map(|word| word.into_string().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_the_arguments_of_xebec_store_are_rewritten() {
        let environment = [("ETCD_NAME", "m1"), ("ETCDCTL_USER", "root")];
        for text in ["xebec", "xebec master -name x --cert-dir= y", "xebec cluster store", "xebec --help"] {
            assert_eq!(line(text, &environment), text);
        }
        assert_eq!(line("xebec store", &environment), "xebec store --name=m1");
        assert_eq!(line("xebec store -help", &environment), "xebec store --help");
        assert_eq!(line("xebec store help", &environment), "xebec store help");
        assert_eq!(line("xebec store -data-dir snapshot", &[]), "xebec store --data-dir=snapshot");
        assert_eq!(line("xebec store check -data-dir x", &environment), "xebec store check --data-dir=x");
        assert_eq!(
            line("xebec store migrate --from m:1", &environment),
            "xebec store migrate --from=m:1 --user=root",
            "where a password is, nobody else on the machine reads it"
        );
    }

    #[test]
    fn etcdctl_flags_may_precede_the_subcommand() {
        let environment =
            [("ETCDCTL_API", "3"), ("ETCDCTL_CACERT", "ca"), ("ETCDCTL_KEY", ""), ("ETCDCTL_INSECURE_TRANSPORT", "0")];

        assert_eq!(
            line(
                "xebec store --endpoints https://m:1 --debug --dial-timeout=5s snapshot --hex save x.db",
                &environment
            ),
            "xebec store snapshot save --endpoints=https://m:1 --dial-timeout=5s --cacert=ca --insecure-transport=false x.db"
        );
        assert_eq!(
            line("xebec store -w table --endpoints=m:1 snapshot status x.db", &environment),
            "xebec store snapshot status --write-out=table x.db"
        );
        assert_eq!(
            line(
                "xebec store snapshot restore x.db --name check --skip-hash-check=true --mark-compacted=0",
                &environment
            ),
            "xebec store snapshot restore --name=check --skip-hash-check x.db"
        );
        assert_eq!(line("xebec store snapshot save x --nonsense", &[]), "xebec store snapshot save x --nonsense");
    }
}
