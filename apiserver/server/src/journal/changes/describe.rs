//! One change as a response has it: without a Secret's values, and bounded in bytes.

use super::source::{Observed, Source};
use xebec_api::Status;
use xebec_journal_core::documents::{Cause, Change, ChangesQuery, FieldDifference, FieldValue, PathStep};
use xebec_journal_core::{Action, Root, Scope, differences, redact_differences};

/// A larger value is replaced by its size, in bytes of JSON.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The differences of one change, in bytes of JSON.
const DIFFERENCES_BYTES_MAX: usize = 256 << 10;
/// Differences of one change.
const DIFFERENCES_MAX: usize = 100;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// `None` for an update of nothing that the query shows. `root` is its cause, if the user may see that.
pub(super) fn describe(
    source: &mut Source<'_>,
    query: &ChangesQuery,
    change: &Observed,
    root: Option<&Root>,
) -> Result<Option<Change>, Status> {
    let Observed { entry, object, facts, unreadable } = change;
    let action = facts.action(entry);

    let mut found = Vec::new();
    if action == Action::Update {
        let versions = source.versions(entry)?;
        let scope = Scope { status: query.show_status, managed_fields: query.show_managed_fields };
        if let (Some(before), Some(after)) = (&versions.before, &versions.after) {
            found = differences(before, after, scope);
        }
    }
    if facts.is_incidental && found.is_empty() {
        return Ok(None);
    }

    // It repeats the other differences.
    if found.len() > 1 && !query.show_managed_fields {
        found.retain(|it| !matches!(it.path.0.last(), Some(PathStep::Field(name)) if name == LAST_APPLIED));
    }
    // Before anything is measured, so that no size tells of a Secret's value.
    redact_differences(object, &mut found);
    let differences_omitted = shorten(&mut found);

    Ok(Some(Change {
        id: entry.revision,
        time: entry.time,
        author: entry.author.as_deref().cloned(),
        action,
        object: object.clone(),
        uid: facts.uid.clone(),
        differences: found,
        differences_omitted,
        unreadable: *unreadable,
        cause: root.map(|root| root.entry.revision),
        caused_by: root.map(|root| Cause {
            time: root.entry.time,
            author: root.entry.author.as_deref().cloned(),
            action: root.action,
            object: root.object.clone(),
        }),
        consequences: Vec::new(),
        may_have_more_consequences: false,
    }))
}

/// Keeps the differences within their limits, and returns how many it has dropped.
fn shorten(found: &mut Vec<FieldDifference>) -> usize {
    let count = found.len();
    found.truncate(DIFFERENCES_MAX);

    let mut bytes = 0;
    found.retain_mut(|difference| {
        for side in [&mut difference.before, &mut difference.after] {
            if let FieldValue::Value(value) = &*side {
                let size = json_bytes(value);
                if size > VALUE_BYTES_MAX {
                    *side = FieldValue::TooLarge(size);
                }
            }
        }
        bytes += json_bytes(&*difference);
        bytes <= DIFFERENCES_BYTES_MAX
    });
    count - found.len()
}

pub(super) fn json_bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Map, json};

    /// The differences of a ConfigMap that gets this many keys, and how many were dropped.
    fn shortened(keys: usize, value_bytes: usize) -> (Vec<FieldDifference>, usize) {
        let data: Map<_, _> = (0..keys).map(|key| (key.to_string(), json!("x".repeat(value_bytes)))).collect();
        let mut found = differences(&json!({}), &json!({"data": data}), Scope::default());
        let omitted = shorten(&mut found);
        (found, omitted)
    }

    #[test]
    fn a_change_is_bounded_and_says_what_it_lacks() {
        let (large, omitted) = shortened(1, 1 << 20);
        assert_eq!((&large[0].after, omitted), (&FieldValue::TooLarge((1 << 20) + 2), 0));

        assert_eq!(shortened(DIFFERENCES_MAX + 7, 1).1, 7);
        assert_eq!(shortened(10, 60 << 10).1, 6);
    }
}
