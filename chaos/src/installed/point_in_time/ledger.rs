//! One client's writes with their times, and the objects that they leave at each moment.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

/// The annotation in which a write leaves its number.
pub const NUMBER: &str = "number";

/// Objects by their path, as [`comparable`] leaves them.
pub type Objects = BTreeMap<String, Value>;

/// The writes in order. Each was sent after the one before had ended.
#[derive(Default)]
pub struct Ledger(pub Vec<Write>);

pub struct Write {
    pub path: String,
    pub is_deletion: bool,
    pub sent: Timestamp,
    pub ended: Timestamp,
    /// `None` if the outcome is unknown. The client then never writes that object again.
    pub response: Option<Value>,
}

/// Without what a restore or a list changes.
pub fn comparable(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| name != "apiVersion" && name != "kind");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    object
}

impl Ledger {
    /// A time at which the first `count` writes had ended, and no other was sent. There must be a write on either side.
    pub fn moment_after(&self, count: usize) -> Timestamp {
        let ended = self.0[count - 1].ended;
        ended + self.0[count].sent.duration_since(ended) / 2
    }

    /// Requires exactly the objects that the first `count` writes leave.
    pub fn require_state(&self, count: usize, found: &Objects) -> Result<()> {
        let mut expected = Objects::new();
        // The objects in which a write with an unknown outcome shows.
        let mut overtaken = BTreeSet::new();

        for (number, write) in self.0[..count].iter().enumerate() {
            let present = found.get(&write.path);
            let has_number = |object: &Value| object["metadata"]["annotations"][NUMBER] == number.to_string().as_str();

            match &write.response {
                Some(_) if write.is_deletion => {
                    expected.remove(&write.path);
                }
                Some(object) => {
                    expected.insert(write.path.clone(), comparable(object.clone()));
                }
                None if present.map_or(write.is_deletion, has_number) => {
                    overtaken.insert(&write.path);
                }
                None => {}
            }
        }

        for path in expected.keys().chain(found.keys()).filter(|path| !overtaken.contains(path)) {
            let show = |objects: &Objects| objects.get(path).map_or_else(|| "absent".to_owned(), Value::to_string);
            ensure!(
                expected.get(path) == found.get(path),
                "{path} is {}, and should be {}",
                show(found),
                show(&expected)
            );
        }
        Ok(())
    }

    /// The acknowledged writes that `found` lacks, if it is the state of some moment.
    pub fn lost(&self, found: &Objects) -> Option<Vec<&Write>> {
        let count = (0..=self.0.len()).rev().find(|count| self.require_state(*count, found).is_ok())?;
        Some(self.0[count..].iter().filter(|write| write.response.is_some()).collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(number: usize) -> Value {
        json!({"metadata": {"annotations": {NUMBER: number.to_string()}}})
    }

    /// Ten seconds apart: `a` and `b` are created, `a` is updated without a response, `b` is deleted, and `c` is created.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        for (number, path) in ["a", "b", "a", "b", "c"].into_iter().enumerate() {
            let at = |second| Timestamp::from_second(number as i64 * 10 + second).unwrap();
            let response = (number != 2).then(|| version(number));
            ledger.0.push(Write { path: path.into(), is_deletion: number == 3, sent: at(0), ended: at(2), response });
        }
        ledger
    }

    fn objects(versions: &[(&str, usize)]) -> Objects {
        versions.iter().map(|(path, number)| ((*path).to_owned(), version(*number))).collect()
    }

    #[test]
    fn a_moment_has_all_earlier_writes_and_no_later_one() {
        let ledger = ledger();
        let passes = |count, versions: &[(&str, usize)]| ledger.require_state(count, &objects(versions)).is_ok();

        assert_eq!(ledger.moment_after(2).as_second(), 16);
        assert!(passes(2, &[("a", 0), ("b", 1)]));
        assert!(!passes(2, &[("a", 0)]) && !passes(2, &[("a", 2), ("b", 1)]));

        assert!(passes(4, &[("a", 0)]) && passes(4, &[("a", 2)]));
        assert!(!passes(4, &[]) && !passes(4, &[("a", 0), ("b", 1)]) && !passes(4, &[("a", 0), ("c", 4)]));
    }

    #[test]
    fn only_the_last_writes_may_be_lost() {
        let ledger = ledger();
        let lost = |versions: &[(&str, usize)]| ledger.lost(&objects(versions)).map(|writes| writes.len());

        assert_eq!(lost(&[("a", 2), ("c", 4)]), Some(0));
        assert_eq!(lost(&[("a", 0), ("b", 1)]), Some(2));
        assert_eq!(lost(&[("a", 0), ("b", 1), ("c", 4)]), None);
    }
}
