//! Changes of one field of an object.

use std::fmt;

use serde_json::{Value, json};

/// Mutations of one object. Of a large one, such as a CRD, an even sample is taken.
const MUTATIONS_MAX: usize = 400;

pub struct Mutation {
    /// The JSON pointer of the object or list that has the field.
    parent: String,
    key: String,
    /// `None` removes the field.
    value: Option<Value>,
}

/// Each field removed, and each scalar replaced by values at and beyond the usual bounds.
pub fn of(object: &Value) -> Vec<Mutation> {
    let mut mutations = Vec::new();
    let mut pending = vec![(String::new(), object)];
    while let Some((parent, value)) = pending.pop() {
        let fields = value.as_object().into_iter().flatten().map(|(key, child)| (key.clone(), child));
        let items = value.as_array().into_iter().flatten().enumerate().map(|(index, child)| (index.to_string(), child));

        for (key, child) in fields.chain(items) {
            let own = pointer(&parent, &key);
            if ["/apiVersion", "/kind"].contains(&own.as_str()) {
                continue;
            }

            let values = replacements(child).into_iter().filter(|new| new != child).map(Some).chain([None]);
            mutations.extend(values.map(|value| Mutation { parent: parent.clone(), key: key.clone(), value }));
            pending.push((own, child));
        }
    }

    let stride = mutations.len().div_ceil(MUTATIONS_MAX).max(1);
    mutations.into_iter().step_by(stride).collect()
}

fn replacements(value: &Value) -> Vec<Value> {
    match value {
        Value::Bool(flag) => vec![json!(!flag)],
        Value::Number(_) => vec![json!(-1), json!(0), json!(70_000)],
        Value::String(_) => vec![json!(""), json!("other"), json!("Not valid!"), json!("x".repeat(300))],
        _ => Vec::new(),
    }
}

fn pointer(parent: &str, key: &str) -> String {
    format!("{parent}/{}", key.replace('~', "~0").replace('/', "~1"))
}

impl Mutation {
    /// A changed copy of the object that the mutation was made from.
    pub fn apply(&self, object: &Value) -> Value {
        let mut changed = object.clone();
        match (changed.pointer_mut(&self.parent), self.key.parse::<usize>()) {
            (Some(Value::Array(items)), Ok(index)) => drop(items.splice(index..=index, self.value.clone())),
            (Some(Value::Object(fields)), _) => {
                fields.remove(&self.key);
                fields.extend(self.value.clone().map(|value| (self.key.clone(), value)));
            }
            _ => unreachable!("a mutation's parent is a list or an object"),
        }
        changed
    }

    /// The mutation as a JSON patch.
    pub fn patch(&self) -> Value {
        let path = pointer(&self.parent, &self.key);
        match &self.value {
            Some(value) => json!([{"op": "replace", "path": path, "value": value}]),
            None => json!([{"op": "remove", "path": path}]),
        }
    }
}

impl fmt::Display for Mutation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.as_ref().map_or("removed".to_owned(), Value::to_string);
        write!(out, "{}: {value:.12}", pointer(&self.parent, &self.key))
    }
}
