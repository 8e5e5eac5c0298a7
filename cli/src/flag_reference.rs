//! `docs/flags.md`, made from the command line's own definition.

use std::io::Write as _;

use anyhow::Result;
use clap::{Arg, Command};

const HEAD: &str = "# Commands and flags\n\n\
    `cargo xtask flags` writes this page from the code. `xebec COMMAND --help` shows the same.\n\
    On an installed machine, a component's flags go into [`args`](configuration.md) in `config.yaml`.\n\n\
    | command | purpose |\n|---|---|\n";

pub fn print(root: &Command) -> Result<()> {
    Ok(std::io::stdout().write_all(page(root).as_bytes())?)
}

fn page(root: &Command) -> String {
    let mut page = HEAD.to_owned();
    for command in visible_subcommands(root) {
        page += &format!("| [`{0}`](#xebec-{0}) | {1} |\n", command.get_name(), escape(command.get_about()));
    }
    for command in visible_subcommands(root) {
        page += &section("##", "xebec", command);
    }
    page
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn section(level: &str, parent: &str, command: &Command) -> String {
    let path = format!("{parent} {}", command.get_name());
    let mut text = format!("\n{level} `{path}`\n\n{}.\n", escape(command.get_about()));

    let rows: String = command.get_arguments().filter(|arg| !arg.is_hide_set()).map(row).collect();
    if !rows.is_empty() {
        text += &format!("\n| flag | default | meaning |\n|---|---|---|\n{rows}");
    }

    for subcommand in visible_subcommands(command) {
        text += &section("###", &path, subcommand);
    }
    text
}

fn row(arg: &Arg) -> String {
    let name = arg.get_long().map_or_else(|| arg.get_id().as_str().to_uppercase(), |long| format!("--{long}"));

    // A default that is computed at run time stands at the end of the help text.
    let help = escape(arg.get_long_help().or(arg.get_help()));
    let (meaning, described) =
        help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: ")).unwrap_or((&help, ""));
    let values: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let default = match values.join(",") {
        _ if arg.is_required_set() => "required".to_owned(),
        values if values.is_empty() => described.to_owned(),
        values => format!("`{values}`"),
    };

    let mut meaning = format!("{}.", meaning.trim_end_matches('.'));
    let choices = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
    let choices: Vec<_> = choices.map(|value| value.get_name().to_owned()).collect();
    if !choices.is_empty() && choices != ["true", "false"] {
        meaning += &format!(" One of `{}`.", choices.join("`, `"));
    }
    if let Some(variable) = arg.get_env() {
        meaning += &format!(" Also read from `{}`.", variable.display());
    }
    format!("| `{name}` | {default} | {meaning} |\n")
}

/// A text as one line of a table, without its full stop.
fn escape(text: Option<impl ToString>) -> String {
    let text = text.map(|text| text.to_string()).unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ").trim_end_matches('.').replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use crate::command::Arguments;

    #[test]
    fn the_page_is_current() {
        let committed = std::fs::read_to_string("../docs/flags.md").unwrap();
        assert!(
            super::page(&Arguments::command()) == committed,
            "docs/flags.md is out of date: run `cargo xtask flags`"
        );
    }
}
