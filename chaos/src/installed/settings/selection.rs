//! The settings that a run applies.

use anyhow::{Context as _, Result};
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use xebec_installer_core::setting_classes::{self, Class, Setting};

/// The flags of a seeded run, by class. Most are those that only the trial can catch.
const SEEDED_FLAGS: [(Class, usize); 3] = [(Class::Trial, 22), (Class::Refused, 5), (Class::Harmless, 3)];

fn with_value() -> impl Iterator<Item = Setting> {
    setting_classes::all().filter(|setting| !setting.value.is_empty())
}

pub(in crate::installed) fn listing() -> String {
    let line =
        |Setting { name, class, value }| format!("{name:<60}{:<10}{value}\n", format!("{class:?}").to_lowercase());
    with_value().map(line).collect()
}

/// Without names: every key of config.yaml, and a seeded sample of the flags.
pub(in crate::installed) fn chosen(names: &[String], seed: u64) -> Result<Vec<Setting>> {
    if !names.is_empty() {
        let find = |name: &String| {
            let found = with_value().find(|setting| setting.name == name);
            found.with_context(|| format!("{name} has no value to apply; --settings list shows those that have"))
        };
        return names.iter().map(find).collect();
    }

    let (mut flags, mut chosen): (Vec<_>, Vec<_>) = with_value().partition(|setting| setting.flag().is_some());
    flags.shuffle(&mut StdRng::seed_from_u64(seed));
    for (class, count) in SEEDED_FLAGS {
        chosen.extend(flags.iter().filter(|setting| setting.class == class).take(count));
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_chooses_every_key_and_thirty_flags() {
        let keys = setting_classes::all().filter(|setting| setting.flag().is_none()).count();
        let [first, again, other] = [1, 1, 2].map(|seed| chosen(&[], seed).unwrap());

        assert_eq!(first.iter().filter(|setting| setting.flag().is_none()).count(), keys);
        assert_eq!(first.len(), keys + 30);
        assert!(first == again && first != other);
    }

    #[test]
    fn a_name_without_a_value_is_an_error() {
        assert!(chosen(&["args.store.cors".to_owned()], 1).is_err());
        assert_eq!(chosen(&["dataDir".to_owned()], 1).unwrap()[0].class, Class::Refused);
    }
}
