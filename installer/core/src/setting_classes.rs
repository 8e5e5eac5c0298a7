//! What a change of each setting can do to a running cluster, as `setting_classes.txt` has it. `cargo xtask tidy` keeps that file
//! complete, and `xebec chaos --installed --settings` tests it.

const DATA: &str = include_str!("setting_classes.txt");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// No value that is accepted takes service from clients.
    Harmless,
    /// Some value does, which `xebec config apply` must notice and take back.
    Trial,
    /// The harmful changes are refused before any master restarts.
    Refused,
}

/// A key of config.yaml, or a flag of a master's component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Such as `cluster.domain` or `args.store.max-txn-ops`.
    pub name: &'static str,
    pub class: Class,
    /// A plausible but harmful value; empty if the file has none.
    pub value: &'static str,
}

pub fn all() -> impl Iterator<Item = Setting> {
    let lines = DATA.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| parse(line).expect("a test reads every line of the file"))
}

fn parse(line: &'static str) -> Option<Setting> {
    let (name, rest) = line.split_once(' ')?;
    let (class, value) = rest.split_once(' ').unwrap_or((rest, ""));
    let class = match class {
        "harmless" => Class::Harmless,
        "trial" => Class::Trial,
        "refused" => Class::Refused,
        _ => return None,
    };
    Some(Setting { name, class, value })
}

impl Setting {
    /// The component's key in `args`, and the flag; `None` for a key of the file.
    pub fn flag(&self) -> Option<(&'static str, &'static str)> {
        self.name.strip_prefix("args.")?.split_once('.')
    }

    /// The entries of `args` that give a flag its harmful value.
    pub fn entries(&self) -> Vec<String> {
        let Some((_, flag)) = self.flag() else { return Vec::new() };
        format!("{flag}={}", self.value).split(' ').map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_and_every_refused_flag_has_a_value_to_try() {
        for setting in all() {
            if setting.flag().is_none() {
                assert!(serde_json::from_str::<serde_json::Value>(setting.value).unwrap().is_object(), "{setting:?}");
            }
            assert!(setting.class != Class::Refused || !setting.value.is_empty(), "{setting:?}");
        }
    }

    #[test]
    fn a_flags_value_may_be_followed_by_further_entries() {
        let setting = parse("args.store.a trial 1 b=2").unwrap();

        assert_eq!(setting.flag(), Some(("store", "a")));
        assert_eq!(setting.entries(), ["a=1", "b=2"]);
        assert_eq!(parse("args.node harmless").unwrap().flag(), None);
        assert_eq!(parse("dataDir unknown"), None);
    }
}
