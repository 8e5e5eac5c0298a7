//! Shorthands for the controllers' tests.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;

use xebec_controllers_core::Action;

pub(crate) fn parse<K: DeserializeOwned>(body: Value) -> Arc<K> {
    Arc::new(serde_json::from_value(body).unwrap())
}

/// The body of the only write among `actions`.
pub(crate) fn written(actions: &[Action]) -> &Value {
    let mut bodies = actions.iter().filter_map(|action| match action {
        Action::Create { body, .. } | Action::Update { body, .. } | Action::Patch { body, .. } => Some(body),
        _ => None,
    });
    match (bodies.next(), bodies.next()) {
        (Some(body), None) => body,
        _ => panic!("expected exactly one write: {actions:?}"),
    }
}
