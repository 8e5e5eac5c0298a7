//! Matching a request against the FlowSchemas.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Value, json};
use xebec_api::meta;

use super::default_configuration;
use super::rule::Rule;
use crate::rbac::Attributes;

/// The level and schema names that always exist, and always with their default spec.
const MANDATORY: [&str; 2] = ["exempt", "catch-all"];

/// The priority levels and flow schemas in effect.
#[derive(Debug)]
pub struct Configuration {
    levels: Vec<Value>,
    /// Those whose level exists, by precedence and then name.
    schemas: Vec<Schema>,
}

/// A FlowSchema, parsed once because every request is matched against most of them.
#[derive(Debug)]
struct Schema {
    object: Value,
    /// Its index among the levels.
    level: usize,
    rules: Vec<Rule>,
}

/// Where a request belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Classification<'a> {
    /// The FlowSchema.
    pub schema: &'a Value,
    /// Its PriorityLevelConfiguration.
    pub level: &'a Value,
    /// Hash of the schema's name and the request's flow distinguisher.
    pub flow: u64,
}

impl Configuration {
    /// The configuration of these stored objects. While there are none, the defaults apply; the mandatory ones always
    /// do, so that an administrator cannot be locked out.
    pub fn new(mut levels: Vec<Value>, mut schemas: Vec<Value>) -> Self {
        let (default_levels, default_schemas) = default_configuration();
        let is_unset = levels.is_empty() || schemas.is_empty();
        for (stored, defaults) in [(&mut levels, default_levels), (&mut schemas, default_schemas)] {
            for default in defaults.into_iter().filter(|one| is_unset || MANDATORY.contains(&meta::name(one))) {
                match stored.iter_mut().find(|one| meta::name(one) == meta::name(&default)) {
                    Some(one) if MANDATORY.contains(&meta::name(&default)) => one["spec"] = default["spec"].clone(),
                    Some(_) => {}
                    None => stored.push(default),
                }
            }
        }

        let order = |schema: &Value| {
            let name = meta::name(schema);
            (name != "exempt", meta::i64_at(schema, &["spec", "matchingPrecedence"]), name.to_owned())
        };
        schemas.sort_by_cached_key(order);

        let parse = |object: Value| {
            let rules = meta::list_at(&object, &["spec", "rules"]).iter().map(Rule::parse).collect();
            Some(Schema { level: level_of(&object, &levels)?, rules, object })
        };
        let schemas = schemas.into_iter().filter_map(parse).collect();
        Self { levels, schemas }
    }

    /// The priority levels.
    pub fn levels(&self) -> &[Value] {
        &self.levels
    }

    /// The first schema that matches the request, or `catch-all`.
    pub fn classify(&self, asked: &Attributes<'_>) -> Classification<'_> {
        let resource = asked.combined_resource();
        let found = self.schemas.iter().find(|schema| schema.rules.iter().any(|rule| rule.matches(asked, &resource)));
        let found = found.or_else(|| self.schemas.iter().find(|schema| meta::name(&schema.object) == "catch-all"));
        let Schema { object: schema, level, .. } = found.expect("the mandatory schemas are always there");

        let distinguisher = match meta::str_at(schema, &["spec", "distinguisherMethod", "type"]) {
            "ByUser" => asked.user.name.as_str(),
            "ByNamespace" => asked.namespace,
            _ => "",
        };
        let mut hasher = DefaultHasher::new();
        (meta::name(schema), distinguisher).hash(&mut hasher);

        Classification { schema, level: &self.levels[*level], flow: hasher.finish() }
    }
}

/// The `Dangling` condition of a FlowSchema, which tells its author whether it is in effect; without its time.
pub fn dangling_condition(schema: &Value, levels: &[Value]) -> Value {
    let level = meta::str_at(schema, &["spec", "priorityLevelConfiguration", "name"]);
    let (status, reason, end) = match level_of(schema, levels) {
        Some(_) => ("False", "Found", "and it exists"),
        None => ("True", "NotFound", "but there is no such object"),
    };
    let message = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {end}");
    json!({"type": "Dangling", "status": status, "reason": reason, "message": message})
}

fn level_of(schema: &Value, levels: &[Value]) -> Option<usize> {
    let name = meta::str_at(schema, &["spec", "priorityLevelConfiguration", "name"]);
    levels.iter().position(|level| meta::name(level) == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::User;

    fn level_of_request(configuration: &Configuration, user: &str, group: &str, resource: &str) -> String {
        let user = User::new(user, &[group, "system:authenticated"]);
        let api_group = if resource == "leases" { "coordination.k8s.io" } else { "" };
        let asked = Attributes::of_resource(&user, "update", api_group, resource, "ns", "name");
        meta::name(configuration.classify(&asked).level).to_owned()
    }

    #[test]
    fn the_defaults_keep_nodes_leaders_and_users_apart() {
        let defaults = Configuration::new(Vec::new(), Vec::new());
        for (user, group, resource, level) in [
            ("admin", "system:masters", "pods", "exempt"),
            ("system:node:n", "system:nodes", "leases", "node-high"),
            ("system:node:n", "system:nodes", "pods", "system"),
            ("system:kube-scheduler", "", "leases", "leader-election"),
            ("system:serviceaccount:kube-system:gc", "system:serviceaccounts", "pods", "workload-high"),
            ("system:serviceaccount:ns:app", "system:serviceaccounts", "leases", "workload-low"),
            ("alice", "", "pods", "global-default"),
        ] {
            assert_eq!(level_of_request(&defaults, user, group, resource), level, "{user} {resource}");
        }
    }

    #[test]
    fn no_stored_schema_takes_the_exemption_from_administrators() {
        let (levels, mut schemas) = default_configuration();
        schemas.retain(|schema| meta::name(schema) == "global-default");
        (schemas[0]["metadata"]["name"], schemas[0]["spec"]["matchingPrecedence"]) = (json!("a"), json!(1));
        assert_eq!(dangling_condition(&schemas[0], &[])["status"], "True");
        let configuration = Configuration::new(levels, schemas);
        assert_eq!(level_of_request(&configuration, "admin", "system:masters", "pods"), "exempt");
        assert_eq!(level_of_request(&configuration, "system:node:n", "system:nodes", "leases"), "global-default");
    }
}
