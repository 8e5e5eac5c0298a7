//! Faults and operations that are the variants of an enum, by their names on the command line.

use anyhow::{Result, anyhow};
use clap::ValueEnum;

/// The values that a flag names; all if it names none. `flags` are those that `list` would follow.
pub(crate) fn chosen<T: ValueEnum>(flags: &str, names: &[String]) -> Result<Vec<T>> {
    if names.is_empty() {
        return Ok(T::value_variants().to_vec());
    }
    let find =
        |name: &String| T::from_str(name, false).map_err(|_| anyhow!("unknown name {name}; {flags} list shows them"));
    names.iter().map(find).collect()
}

pub(crate) fn listing<T: ValueEnum>() -> String {
    let values = T::value_variants().iter().filter_map(T::to_possible_value);
    values.map(|value| format!("{:<23}{}\n", value.get_name(), value.get_help().cloned().unwrap_or_default())).collect()
}

pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().unwrap_or_default().get_name().to_owned()
}
