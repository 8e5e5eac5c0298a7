//! Fields that a newer API server has and our types lack. Decoding drops them, so a write of the decoded object would too.

use serde_json::Value;

/// Fields that identify an item of a list, in the order in which they are tried.
const KEYS: [&str; 7] = ["uid", "mountPath", "name", "type", "key", "ip", "addresses"];

/// Copies into `new` what `stored` has and `known`, which is `stored` decoded and encoded again, lacks. A field whose parent the
/// controller has removed stays removed. The depth is bounded by that of our types.
pub fn restore(new: &mut Value, stored: &Value, known: &Value) {
    if stored == known {
        return;
    }
    if new == known {
        new.clone_from(stored);
        return;
    }

    match (new, stored, known) {
        (Value::Object(new), Value::Object(stored), Value::Object(known)) => {
            for (field, value) in stored.iter().filter(|(_, value)| !value.is_null()) {
                match (new.get_mut(field), known.get(field)) {
                    (Some(new), Some(known)) => restore(new, value, known),
                    (None, None) => drop(new.insert(field.clone(), value.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(new), Value::Array(stored), Value::Array(known)) => {
            for item in new {
                if let Some(index) = position(item, known)
                    && let Some(stored) = stored.get(index)
                {
                    restore(item, stored, &known[index]);
                }
            }
        }
        _ => {}
    }
}

/// The same for a merge patch, in which only lists replace what is stored.
pub fn restore_in_patch(patch: &mut Value, stored: &Value, known: &Value) {
    match patch {
        Value::Array(_) => restore(patch, stored, known),
        Value::Object(fields) => {
            for (field, value) in fields {
                restore_in_patch(value, &stored[field], &known[field]);
            }
        }
        _ => {}
    }
}

fn position(item: &Value, known: &[Value]) -> Option<usize> {
    known.iter().position(|other| other == item).or_else(|| {
        let key = KEYS.into_iter().find(|key| !item[key].is_null())?;
        known.iter().position(|other| other[key] == item[key])
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_stay_where_their_parents_do() {
        let stored = json!({"future": 1, "count": 1, "part": {"future": 2}, "list": [{"type": "A", "future": 3}, {"type": "B"}]});
        let known = json!({"count": 1, "part": {}, "list": [{"type": "A"}, {"type": "B"}]});

        for (mut new, expected) in [
            (known.clone(), stored.clone()),
            (json!({"count": 2}), json!({"count": 2, "future": 1})),
            (json!({"part": {"set": true}}), json!({"part": {"set": true, "future": 2}, "future": 1})),
            (
                json!({"list": [{"type": "C"}, {"type": "A", "status": "True"}]}),
                json!({"list": [{"type": "C"}, {"type": "A", "status": "True", "future": 3}], "future": 1}),
            ),
        ] {
            restore(&mut new, &stored, &known);
            assert_eq!(new, expected);
        }

        let mut patch = json!({"part": {}, "list": [{"type": "A"}]});
        restore_in_patch(&mut patch, &stored, &known);
        assert_eq!(patch, json!({"part": {}, "list": [{"type": "A", "future": 3}]}));
    }
}
