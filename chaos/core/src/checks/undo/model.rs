//! The model of an undo: the objects are as if only the right writes had been made.
//!
//! It replays writes forward, and knows nothing of causes, differences or plans.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Effect, Undone, Write};

/// An object's scalars, by JSON pointer.
type Fields = BTreeMap<String, Value>;

/// What the API server and the controllers may set anew.
const NOT_COMPARED: [&str; 6] = [
    "/status",
    "/metadata/resourceVersion",
    "/metadata/generation",
    "/metadata/creationTimestamp",
    "/metadata/managedFields",
    "/metadata/annotations/deployment.kubernetes.io/",
];

/// How the objects differ from the model, a sentence each.
pub fn mismatches(writes: &[Write], undone: &Undone) -> Vec<String> {
    let expected = replay(writes, undone.deletes_created);
    let mut found = Vec::new();

    for (object, wanted) in &expected {
        let Some(present) = undone.objects.get(*object).map(fields) else {
            found.push(format!("{object} is missing"));
            continue;
        };

        let paths: BTreeSet<&String> = wanted.keys().chain(present.keys()).collect();
        for path in paths {
            let is_allocation = path.starts_with("/spec/clusterIP") || path.ends_with("/nodePort");
            let is_excused = is_allocation && undone.taken.contains(*object);
            if wanted.get(path) != present.get(path) && !is_excused {
                let show = |fields: &Fields| fields.get(path).map_or_else(|| "absent".to_owned(), Value::to_string);
                found.push(format!("{path} of {object} is {}, and should be {}", show(&present), show(wanted)));
            }
        }
    }

    let extra = undone.objects.keys().filter(|object| !expected.contains_key(object.as_str()));
    found.extend(extra.map(|object| format!("{object} exists, and should not")));
    found
}

/// The objects in which a right write has left a field at another value than an undo would give it. A plan may leave that out for an
/// object that it restores.
pub(super) fn conflicts(writes: &[Write]) -> BTreeSet<&str> {
    let mut objects: BTreeMap<&str, Fields> = BTreeMap::new();
    let mut before_mistake = BTreeMap::new();
    let mut conflicting = BTreeSet::new();

    for write in writes {
        let edits = match &write.effect {
            Effect::Delete if write.is_wrong => return BTreeSet::new(),
            Effect::Delete => continue,
            Effect::Create(object) => {
                objects.insert(&write.object, fields(object));
                continue;
            }
            Effect::Update(edits) => edits,
        };

        let object = objects.entry(&write.object).or_default();
        for (path, value) in edits {
            let field = (write.object.as_str(), path);
            let after = value.as_deref().map(Value::from);
            let before = match after.clone() {
                Some(after) => object.insert(path.clone(), after),
                None => object.remove(path),
            };

            if write.is_wrong {
                // Wrong writes that cancel each other out leave nothing to undo.
                if *before_mistake.entry(field).or_insert(before) == after {
                    before_mistake.remove(&field);
                }
            } else if before_mistake.get(&field).is_some_and(|wanted| *wanted != after) {
                conflicting.insert(field);
            } else {
                conflicting.remove(&field);
            }
        }
    }
    conflicting.into_iter().map(|(object, _)| object).collect()
}

fn replay(writes: &[Write], deletes_created: bool) -> BTreeMap<&str, Fields> {
    let mut objects: BTreeMap<&str, Fields> = BTreeMap::new();
    for write in writes {
        let is_kept_creation = matches!(write.effect, Effect::Create(_)) && !deletes_created;
        if write.is_wrong && !is_kept_creation {
            continue;
        }

        match &write.effect {
            Effect::Create(object) => {
                objects.insert(&write.object, fields(object));
            }
            Effect::Update(edits) => {
                let object = objects.entry(&write.object).or_default();
                for (path, value) in edits {
                    match value {
                        Some(value) => object.insert(path.clone(), Value::from(value.as_str())),
                        None => object.remove(path),
                    };
                }
            }
            Effect::Delete => {
                objects.remove(write.object.as_str());
            }
        }
    }
    objects
}

fn fields(object: &Value) -> Fields {
    let mut found = Fields::new();
    let mut open = vec![(String::new(), object)];

    while let Some((path, value)) = open.pop() {
        match value {
            _ if NOT_COMPARED.iter().any(|prefix| path.starts_with(prefix)) => {}
            Value::Null => {}
            Value::Object(map) => open.extend(map.iter().map(|(key, value)| (format!("{path}/{key}"), value))),
            Value::Array(list) => open.extend(list.iter().enumerate().map(|(at, item)| (format!("{path}/{at}"), item))),
            _ => {
                found.insert(path, value.clone());
            }
        }
    }
    found
}
