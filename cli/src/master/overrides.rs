//! The flags that an operator passes through `xebec master` to one component.

use anyhow::{Context as _, Result, bail};
use clap::{Arg, Args, Command};

/// Stands for a component's required flag until the master sets its field.
pub(crate) const UNSET: &str = "<not set by xebec master>";

/// The values of one `--COMPONENT-arg` flag, checked against that component's flags.
pub(crate) struct Overrides {
    component: &'static str,
    command: Command,
    /// The values as command-line words.
    words: Vec<String>,
    /// The clap IDs, which are the field names, of the flags that were given.
    given: Vec<String>,
}

impl Overrides {
    /// Reads `flag=value` and `flag`, with or without leading dashes.
    pub(crate) fn new<F: Args>(component: &'static str, values: &[String]) -> Result<Self> {
        let command = F::augment_args(Command::new(component).no_binary_name(true).disable_help_flag(true));
        let mut words = Vec::new();
        let mut given = Vec::new();
        for value in values {
            let flag = value.trim_start_matches('-');
            let name = flag.split_once('=').map_or(flag, |(name, _)| name);
            let has_name = |arg: &&Arg| {
                arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
            };
            let Some(arg) = command.get_arguments().find(has_name) else {
                bail!("--{component}-arg: unknown flag {name:?}; `xebec {component} --help` lists the flags");
            };
            given.push(arg.get_id().to_string());
            words.push(format!("--{flag}"));
        }
        Ok(Self { component, command, words, given })
    }

    /// The operator's flags as command-line words.
    pub(crate) fn words(&self) -> &[String] {
        &self.words
    }

    /// Whether the operator gave the flag of this field.
    pub(crate) fn has(&self, field: &str) -> bool {
        let is_flag = self.command.get_arguments().any(|arg| arg.get_id() == field);
        debug_assert!(is_flag, "{} has no flag with the ID {field}", self.component);
        self.given.iter().any(|given| given == field)
    }

    /// The component's defaults with the operator's flags applied. Required flags that were not given are [`UNSET`].
    pub(crate) fn over_defaults<F: Args>(&self) -> Result<F> {
        let optional = |arg: Arg| if arg.is_required_set() { arg.required(false).default_value(UNSET) } else { arg };
        let matches = self.command.clone().mut_args(optional).try_get_matches_from(&self.words);
        let flags = matches.and_then(|matches| F::from_arg_matches(&matches));
        flags.with_context(|| format!("invalid --{}-arg", self.component))
    }
}

/// Sets fields of a component's flags, except those that the operator gave. A field may be one of a flattened struct.
macro_rules! set_unless_overridden {
    ($flags:ident, $overrides:ident, { $($($path:ident).+ : $value:expr),+ $(,)? }) => {
        $(
            if ![$(stringify!($path)),+].last().is_some_and(|field| $overrides.has(field)) {
                $flags.$($path).+ = $value;
            }
        )+
    };
}
pub(crate) use set_unless_overridden;
