//! A [`User`] in the form of the API's `UserInfo`.

use crate::User;
use serde_json::{Value, json};
use xebec_api::meta;

impl User {
    /// The `UserInfo`, without empty fields.
    pub fn to_user_info(&self) -> Value {
        let mut info = json!({"username": self.name, "uid": self.uid, "groups": self.groups, "extra": self.extra});
        let empty = [json!(""), json!([]), json!({})];
        if let Some(fields) = info.as_object_mut() {
            fields.retain(|_, value| !empty.contains(value));
        }
        info
    }

    /// Reads `uid`, `groups`, `extra`, and the name from `name_field`: `username` in a `UserInfo`, `user` in the `spec`
    /// of a SubjectAccessReview.
    pub fn from_user_info(info: &Value, name_field: &str) -> Self {
        let strings = |list: &Value| -> Vec<String> {
            list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let extra = info["extra"].as_object().into_iter().flatten();
        Self {
            name: meta::str_at(info, &[name_field]).to_owned(),
            uid: meta::str_at(info, &["uid"]).to_owned(),
            groups: strings(&info["groups"]),
            extra: extra.map(|(key, values)| (key.clone(), strings(values))).collect(),
        }
    }
}
