//! Server-side apply and the ownership of fields (KEP-555, structured-merge-diff `merge.Updater`).

mod configuration;
pub mod versions;

pub(crate) use configuration::merge_configuration;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use xebec_api::schema::built_in_schema;
use xebec_api::status::Cause;
use xebec_api::{GroupVersionKind, Status, codec, meta};

use self::versions::{Changes, OtherVersions, Versions};
use super::fieldset::{FieldSet, Shape, Walk};
use super::managed_fields::{self, APPLY, Entry, UPDATE, ownable};
use super::structured_merge::{key_errors, merge, type_errors};
use crate::context::RequestContext;
use crate::custom::Schema;

/// Where client-side apply keeps the configuration that it applied last.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The field manager of `kubectl apply --server-side`, which may take over from client-side apply.
const KUBECTL: &str = "kubectl";
/// The owner of all fields of an object that had no managed fields when it was first applied.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Upstream never sets the time of an entry of this subresource (apimachinery `managedfields/scalehandler.go`).
const SCALE: &str = "scale";
/// Most bytes of all annotations of an object.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// Who writes, and where.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The field manager.
    pub manager: &'a str,
    /// The subresource, empty for the object itself.
    pub subresource: &'a str,
}

/// The kind of what is written, and what is known of its fields.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub(crate) gvk: &'a GroupVersionKind,
    pub(crate) schema: Option<&'a Schema>,
    /// Whether `status` is written through a subresource only.
    pub(crate) has_status: bool,
    /// Without them, a path means the same field in every version.
    pub(crate) versions: Option<&'a dyn Versions>,
    /// The whole configuration, if the one that is applied lacks what its subresource cannot change.
    pub(crate) sent: Option<&'a Value>,
    pub(crate) unowned: Unowned,
}

/// The fields of a kind that get no owner, although they are written.
#[derive(Clone, Copy, Default)]
pub(crate) struct Unowned {
    pub spec: bool,
    /// The path below `metadata` that the first apply to an untracked object's status leaves out.
    pub by_status: Option<&'static [&'static str]>,
}

/// A target for the apply of a part of `sent`. The rest is neither stored nor owned, but counts as an attempt at a change.
pub fn as_sent<'a>(target: Target<'a>, sent: &'a Value) -> Target<'a> {
    Target { sent: Some(sent), ..target }
}

impl<'a> Target<'a> {
    fn walk(self) -> Walk<'a> {
        let typed = || Shape::Typed(built_in_schema().kind_id(self.gvk).map(|id| built_in_schema().get(id)));
        Walk::Struct(self.schema.map_or_else(typed, Shape::Object))
    }

    /// The object that a create is compared with: Go's zero value of the kind.
    fn zero(self) -> Value {
        codec::decode_value(self.gvk, &json!({})).map_or_else(|_| json!({}), |decoded| decoded.value)
    }

    /// The set without what a write to `subresource` cannot change (the `GetResetFields` of upstream's strategies).
    fn writable(self, mut fields: FieldSet, subresource: &str) -> FieldSet {
        if self.has_status && subresource.is_empty() {
            fields.remove(&["status"], true);
        }
        if self.unowned.spec {
            fields.remove(&["spec"], true);
        }
        fields
    }

    /// Drops the changes in other versions that will not be stored. An annotation of an autoscaler in v1 is spec or status in v2.
    fn confine(self, converted: &mut BTreeMap<String, Changes>, subresource: &str) {
        let ignored = match subresource {
            "" if self.has_status => "status",
            "status" => "spec",
            _ => return,
        };
        for (changed, removed) in converted.values_mut() {
            changed.remove(&[ignored], true);
            removed.remove(&[ignored], true);
        }
    }

    /// What changes between two objects, and what is removed, without the fields that have no owner.
    fn changes(self, new: &Value, old: &Value) -> (FieldSet, FieldSet) {
        let (changed, removed) = FieldSet::of_changes(new, old, self.walk());
        (ownable(changed), ownable(removed))
    }
}

/// Records who owns what after a create, PUT or PATCH. `old` is `None` for creates.
///
/// Valid `managedFields` in `new` replace the stored ones, except through a subresource; a list of one empty entry
/// clears them. Updates of an object without managed fields are not tracked.
pub fn track_update<'a>(
    target: impl Into<Target<'a>>,
    new: &mut Value,
    old: Option<&Value>,
    writer: Writer<'_>,
    ctx: &RequestContext,
) {
    let target = target.into();
    let sent = if writer.subresource.is_empty() { managed_fields::sent(new) } else { None };
    let mut entries = sent.unwrap_or_else(|| old.map(managed_fields::read).unwrap_or_default());
    meta::remove(new, &["metadata", "managedFields"]);
    if entries.is_empty() && old.is_some() {
        return;
    }

    let (changed, removed) = match old {
        Some(old) => target.changes(new, old),
        None => target.changes(new, &target.zero()),
    };
    let changed = target.writable(changed, writer.subresource);

    // An update never conflicts: it takes the fields that it changes from their owners.
    let mut own = Entry::new(writer, UPDATE, target.gvk, ctx);
    let versions = OtherVersions::of(target, &entries);
    versions.follow_schemas(&mut entries);
    let mut converted = old.map(|old| versions.changes(&entries, new, old)).unwrap_or_default();
    target.confine(&mut converted, writer.subresource);
    let mut is_tracked = writer.subresource != SCALE;
    for entry in &mut entries {
        let (changed, removed) = converted.get(&entry.api_version).map_or((&changed, &removed), |(a, b)| (a, b));
        // A Scale whose replicas have no owner is an object without managed fields.
        is_tracked = is_tracked || !entry.fields.intersection(changed).is_empty();
        entry.fields.subtract(removed, false);
        entry.fields.subtract(changed, false);
    }

    if is_tracked && !changed.is_empty() {
        let previous = entries.iter().position(|entry| entry.is_same_manager(&own)).map(|at| entries.swap_remove(at));
        if writer.subresource == SCALE {
            own.keep_time_of(previous.as_ref());
        }
        own.fields = match previous {
            Some(mut previous) => {
                previous.fields.extend(&changed);
                previous.fields
            }
            None => changed,
        };
        entries.push(own);
    }

    managed_fields::write(new, entries);
}

/// Applies a configuration: the result is the object to be stored (still to be defaulted and validated), with its
/// managed fields. `live` is `None` where the object is to be created.
///
/// # Errors
/// 400 where the configuration carries managed fields, 409 with upstream's text and causes where others own fields that
/// would change and `force` is off, and upstream's 500 where a list item lacks its key or repeats one, or a value has the wrong type.
pub fn apply<'a>(
    target: impl Into<Target<'a>>,
    live: Option<&Value>,
    config: &Value,
    writer: Writer<'_>,
    force: bool,
    ctx: &RequestContext,
) -> Result<Value, Status> {
    if !meta::list_at(config, &["metadata", "managedFields"]).is_empty() {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }

    let target = target.into();
    let walk = target.walk();
    let nothing = json!({});
    let whole = target.sent.unwrap_or(config);
    let mut errors = key_errors(whole, walk);
    if let Some(schema) = target.schema
        && errors.is_empty()
    {
        type_errors(whole, schema, &mut String::new(), &mut errors);
    }
    schema_errors(target.gvk, config, &errors)?;

    let mut others = live.map(|live| owners(target, live, writer.subresource, ctx)).unwrap_or_default();
    let mut own = Entry::new(writer, APPLY, target.gvk, ctx);
    own.fields = target.writable(ownable(FieldSet::of_value(config, walk)), writer.subresource);
    let versions = OtherVersions::of(target, &others);
    versions.follow_schemas(&mut others);
    let previous = others.iter().position(|entry| entry.is_same_manager(&own)).map(|index| others.remove(index));

    let base = live.unwrap_or(&nothing);
    let mut merged = merge(base, config, walk);
    // An applier that states the same fields again has dropped none.
    if let Some(previous) = previous.as_ref().filter(|previous| previous.fields != own.fields) {
        versions.prune(&mut merged, previous, &others.iter().chain([&own]).collect::<Vec<_>>());
    }

    let (changed, removed) = target.changes(&merged, base);
    let mut converted = versions.changes(&others, &merged, base);
    target.confine(&mut converted, writer.subresource);
    if !force {
        let contested = changed.difference(&client_side_applied(target, base, writer));
        let contested_for =
            |entry: &Entry| converted.get(&entry.api_version).map_or(&contested, |(changed, _)| changed);
        let conflicts = others.iter().map(|entry| (entry, entry.fields.intersection(contested_for(entry))));
        let conflicts: Vec<_> = conflicts.filter(|(_, fields)| !fields.is_empty()).collect();
        if !conflicts.is_empty() {
            return Err(conflict(&conflicts));
        }
    }

    for entry in &mut others {
        let (changed, removed) = converted.get(&entry.api_version).map_or((&changed, &removed), |(a, b)| (a, b));
        entry.fields.subtract(removed, false);
        entry.fields.subtract(changed, false);
    }

    // An entry's time is that of its manager's last change of a value, so one that has only ever agreed has none.
    let tries_change = |sent: &Value| sent != config && merge(&merged, sent, walk) != merged;
    if writer.subresource == SCALE || (merged == *base && !target.sent.is_some_and(tries_change)) {
        own.keep_time_of(previous.as_ref());
    }
    others.push(own);
    managed_fields::write(&mut merged, others);

    if writer.manager == KUBECTL && meta::annotation(&merged, LAST_APPLIED).is_some_and(|text| !text.is_empty()) {
        set_last_applied(&mut merged, config);
    }
    Ok(merged)
}

/// Upstream's response to a configuration that does not fit the schema. It has neither a code nor a reason of its own
/// (apimachinery `managedfields/internal/structuredmerge.go`).
///
/// # Errors
/// Returns that 500 unless `errors` is empty.
pub fn schema_errors(gvk: &GroupVersionKind, config: &Value, errors: &[String]) -> Result<(), Status> {
    let list = match errors {
        [] => return Ok(()),
        [one] => one.clone(),
        many => format!("errors:\n  {}", many.join("\n  ")),
    };

    let namespace = meta::namespace(config);
    let name = meta::name(config);
    let GroupVersionKind { group, version, kind } = gvk;
    let message =
        format!("failed to create typed patch object ({namespace}/{name}; {group}/{version}, Kind={kind}): {list}");
    Err(Status::failure(500, "", message))
}

fn owners(target: Target<'_>, live: &Value, subresource: &str, ctx: &RequestContext) -> Vec<Entry> {
    let entries = managed_fields::read(live);
    if !entries.is_empty() {
        return entries;
    }

    // An apply to the status gives an owner only to what it could change.
    let subresource = if subresource == "status" { subresource } else { "" };
    let mut first = Entry::new(Writer { manager: BEFORE_FIRST_APPLY, subresource }, UPDATE, target.gvk, ctx);
    first.fields = target.writable(target.changes(live, &target.zero()).0, subresource);
    if !subresource.is_empty() {
        first.fields.remove(&["spec"], true);
        if let Some(path) = target.unowned.by_status {
            first.fields.remove(&[&["metadata"], path].concat(), true);
        }
    }
    vec![first]
}

/// The fields that still have the value of the last client-side apply: kubectl takes them over without a conflict.
fn client_side_applied(target: Target<'_>, live: &Value, writer: Writer<'_>) -> FieldSet {
    if writer.manager != KUBECTL {
        return FieldSet::default();
    }

    let text = meta::annotation(live, LAST_APPLIED);
    let last = text.and_then(|text| crate::limits::parse_embedded_json(text).ok());
    let Some(last) = last.filter(|last| meta::api_version(last) == target.gvk.api_version()) else {
        return FieldSet::default();
    };

    let (changed, removed) = target.changes(live, &last);
    FieldSet::of_value(&last, target.walk()).difference(&changed).recursive_difference(&removed)
}

/// Keeps the annotation current, so that a user can go back to client-side apply.
fn set_last_applied(object: &mut Value, config: &Value) {
    let mut config = config.clone();
    meta::remove(&mut config, &["metadata", "annotations", LAST_APPLIED]);
    meta::set_annotation(object, LAST_APPLIED, &format!("{config}\n"));
    let sizes = meta::annotations(object).into_iter().flatten();
    if sizes.map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum::<usize>() > ANNOTATIONS_BYTES_MAX {
        meta::remove(object, &["metadata", "annotations", LAST_APPLIED]);
    }
}

/// Upstream's text (apimachinery `managedfields/internal/conflict.go`).
fn conflict(conflicts: &[(&Entry, FieldSet)]) -> Status {
    let mut causes = Vec::new();
    let mut groups = Vec::new();
    for (entry, fields) in conflicts {
        let mut who = format!("{:?}", entry.manager);
        if !entry.subresource.is_empty() {
            who = format!("{who} with subresource {:?}", entry.subresource);
        }
        if entry.operation == UPDATE {
            who = format!("{who} using {}", entry.api_version);
        }

        let paths = fields.paths();
        for path in &paths {
            causes.push(Cause {
                reason: "FieldManagerConflict".into(),
                message: format!("conflict with {who}"),
                field: path.clone(),
            });
        }
        groups.push(match paths.as_slice() {
            [one] => format!("conflict with {who}: {one}"),
            many => format!("conflicts with {who}:\n- {}", many.join("\n- ")),
        });
    }

    let count = causes.len();
    let plural = if count == 1 { "" } else { "s" };
    let message = format!("Apply failed with {count} conflict{plural}: {}", groups.join("\n"));
    Status::apply_conflict(causes, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{User, test_context};

    fn gvk() -> GroupVersionKind {
        GroupVersionKind::new("apps", "v1", "Deployment")
    }

    fn deployment(replicas: i64, image: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d", "labels": {"a": "b"}},
            "spec": {"replicas": replicas, "template": {"spec": {"containers": [{"name": "c", "image": image}]}}}})
    }

    fn run(live: Option<&Value>, config: &Value, manager: &str, force: bool) -> Result<Value, Status> {
        apply(&gvk(), live, config, Writer { manager, subresource: "" }, force, &test_context(User::default()))
    }

    #[test]
    fn appliers_own_what_they_state() {
        let object = run(None, &deployment(1, "x"), "one", false).expect("created");
        let entry = &object["metadata"]["managedFields"][0];
        assert_eq!((&entry["manager"], &entry["operation"]), (&json!("one"), &json!("Apply")));
        assert_eq!(entry["fieldsV1"]["f:metadata"], json!({"f:labels": {"f:a": {}}}));
        assert_eq!(
            entry["fieldsV1"]["f:spec"]["f:template"]["f:spec"]["f:containers"]["k:{\"name\":\"c\"}"],
            json!({".": {}, "f:image": {}, "f:name": {}})
        );
        let again = run(Some(&object), &deployment(1, "x"), "one", false).expect("unchanged");
        assert_eq!(again, object);
    }

    #[test]
    fn keys_left_out_have_their_defaults() {
        let ports = |ports: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"ports": ports}});
        let service = GroupVersionKind::new("", "v1", "Service");
        let writer = Writer { manager: "one", subresource: "" };
        let ctx = test_context(User::default());
        let live = ports(json!([{"port": 80, "protocol": "TCP", "targetPort": 80}]));
        let merged = apply(&service, Some(&live), &ports(json!([{"port": 80}])), writer, false, &ctx).expect("applied");
        assert_eq!(merged["spec"]["ports"], live["spec"]["ports"]);
        let again =
            apply(&service, Some(&merged), &ports(json!([{"port": 80}])), writer, false, &ctx).expect("applied");
        assert_eq!(again, merged);
    }

    #[test]
    fn an_optional_struct_goes_with_its_last_field() {
        let with_context = |context: Value| {
            let mut config = deployment(1, "x");
            config["spec"]["template"]["spec"]["containers"][0]["securityContext"] = context;
            config
        };
        let live = run(None, &with_context(json!({"runAsUser": 1})), "one", false).expect("created");

        let emptied = run(Some(&live), &with_context(json!({})), "one", false).expect("applied");

        assert_eq!(emptied["spec"]["template"]["spec"]["containers"][0]["securityContext"], Value::Null);
    }

    #[test]
    fn an_update_that_repeats_a_key_takes_the_whole_item() {
        let live = run(None, &deployment(1, "x"), "one", false).expect("created");
        let mut new = live.clone();
        new["spec"]["template"]["spec"]["containers"] = json!([{"name": "c", "image": "x"}, {"name": "c"}]);

        track_update(
            &gvk(),
            &mut new,
            Some(&live),
            Writer { manager: "two", subresource: "" },
            &test_context(User::default()),
        );

        let spec_of = |index: usize| &new["metadata"]["managedFields"][index]["fieldsV1"]["f:spec"];
        assert_eq!(*spec_of(0), json!({"f:replicas": {}}));
        assert_eq!(spec_of(1)["f:template"]["f:spec"]["f:containers"], json!({"k:{\"name\":\"c\"}": {}}));
    }

    #[test]
    fn conflicts_are_named_and_force_takes() {
        let live = run(None, &deployment(1, "x"), "one", false).expect("created");
        let status = run(Some(&live), &deployment(2, "x"), "two", false).expect_err("owned");
        assert_eq!(
            (status.code, status.message.as_str()),
            (409, "Apply failed with 1 conflict: conflict with \"one\": .spec.replicas")
        );
        assert!(run(Some(&live), &deployment(1, "x"), "two", false).is_ok(), "agreement is no conflict");
        let taken = run(Some(&live), &deployment(2, "x"), "two", true).expect("forced");
        assert_eq!(taken["spec"]["replicas"], json!(2));
        let first = &taken["metadata"]["managedFields"][0];
        assert_eq!(first["manager"], json!("one"));
        assert!(first["fieldsV1"]["f:spec"].get("f:replicas").is_none());
    }

    #[test]
    fn what_is_no_longer_stated_goes() {
        let live = run(None, &deployment(1, "x"), "one", false).expect("created");
        let mut config = deployment(1, "x");
        meta::remove(&mut config, &["metadata", "labels"]);
        meta::remove(&mut config, &["spec", "replicas"]);
        let object = run(Some(&live), &config, "one", false).expect("applied");
        assert!(meta::labels(&object).is_none());
        assert!(object["spec"].get("replicas").is_none());
    }

    #[test]
    fn updates_take_over_what_they_change() {
        let ctx = test_context(User::default());
        let live = run(None, &deployment(1, "x"), "one", false).expect("created");
        let mut new = live.clone();
        new["spec"]["replicas"] = json!(5);
        track_update(&gvk(), &mut new, Some(&live), Writer { manager: "hpa", subresource: "scale" }, &ctx);
        let entries = new["metadata"]["managedFields"].as_array().expect("entries");
        assert_eq!(entries.len(), 2);
        assert_eq!(entries[1]["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
        let status = run(Some(&new), &deployment(1, "x"), "one", false).expect_err("owned by the update");
        assert_eq!(
            status.message,
            "Apply failed with 1 conflict: conflict with \"hpa\" with subresource \"scale\" using apps/v1: .spec.replicas"
        );
        let mut created = deployment(1, "x");
        track_update(&gvk(), &mut created, None, Writer { manager: "kubectl-create", subresource: "" }, &ctx);
        let fields = &created["metadata"]["managedFields"][0]["fieldsV1"];
        assert_eq!(fields["f:metadata"], json!({"f:labels": {".": {}, "f:a": {}}}));
    }

    #[test]
    fn a_repeated_list_key_is_rejected_and_a_missing_one_left_to_validation() {
        let mut config = deployment(1, "x");
        config["spec"]["template"]["spec"]["containers"][0]["env"] = json!([{"name": "A"}, {"name": "A"}, {}]);
        let message = run(None, &config, "one", false).expect_err("ambiguous").message;
        assert!(message.contains(r#"containers[name="c"].env: duplicate entries for key [name="A"]"#), "{message}");
        config["spec"]["template"]["spec"]["containers"] = json!([{"image": "x"}]);
        assert!(run(None, &config, "one", false).is_ok());
    }

    #[test]
    fn kubectl_takes_over_what_client_side_apply_wrote() {
        let mut live = deployment(1, "x");
        meta::set_annotation(&mut live, LAST_APPLIED, &deployment(1, "x").to_string());
        let status = run(Some(&live), &deployment(2, "x"), "other", false).expect_err("owned");
        assert!(status.message.contains(BEFORE_FIRST_APPLY), "{}", status.message);
        let taken = run(Some(&live), &deployment(2, "x"), KUBECTL, false).expect("taken over");
        assert_eq!(meta::annotation(&taken, LAST_APPLIED), Some(format!("{}\n", deployment(2, "x")).as_str()));
        live["spec"]["replicas"] = json!(7);
        assert!(run(Some(&live), &deployment(2, "x"), KUBECTL, false).is_err(), "changed by another client");
    }

    #[test]
    fn clients_may_rewrite_and_clear_managed_fields() {
        let live = run(None, &deployment(1, "x"), "one", false).expect("created");
        let updated = |subresource: &str, entries: Value| {
            let mut new = live.clone();
            new["metadata"]["managedFields"] = entries;
            let writer = Writer { manager: "tool", subresource };
            track_update(&gvk(), &mut new, Some(&live), writer, &test_context(User::default()));
            new["metadata"]["managedFields"][0]["manager"].clone()
        };
        let mut renamed = live["metadata"]["managedFields"].clone();
        renamed[0]["manager"] = json!("two");
        assert_eq!(updated("", renamed.clone()), "two");
        assert_eq!(updated("status", renamed), "one");
        assert_eq!(updated("", json!([{"manager": "incomplete"}])), "one");
        assert_eq!(updated("", json!([{}])), Value::Null);
    }

    /// With a quadratic step this would run for minutes.
    #[test]
    fn a_long_list_is_reordered_changed_and_pruned() {
        let with_env = |names: &mut dyn Iterator<Item = usize>, value: &str| {
            let mut config = deployment(1, "x");
            let env = names.map(|number| json!({"name": format!("E{number}"), "value": value})).collect();
            config["spec"]["template"]["spec"]["containers"][0]["env"] = env;
            config
        };
        let live = run(None, &with_env(&mut (0..10_000), "a"), "one", false).expect("created");
        let config = with_env(&mut (5000..10_000).rev(), "b");
        assert_eq!(run(Some(&live), &config, "one", false).expect("applied")["spec"], config["spec"]);
    }

    #[test]
    fn a_definition_says_how_its_lists_merge() {
        let items = json!({"type": "object", "properties": {"name": {"type": "string"}, "v": {"type": "integer"}}});
        let schema = Schema::parse(&json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"], "items": items},
            "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
            "list": {"type": "array", "items": {"type": "string"}}}}}}));
        let gvk = GroupVersionKind::new("e.com", "v1", "Widget");
        let target = Target {
            gvk: &gvk,
            schema: Some(&schema),
            has_status: false,
            versions: None,
            sent: None,
            unowned: Unowned::default(),
        };

        let ctx = test_context(User::default());
        let config = |name: &str| {
            json!({"apiVersion": "e.com/v1", "kind": "Widget", "metadata": {"name": "w", "labels": {name: "x"}},
                "spec": {"map": [{"name": name, "v": 1}], "set": [name]}})
        };
        let writer = |manager| Writer { manager, subresource: "" };

        let one = apply(target, None, &config("one"), writer("one"), false, &ctx).expect("created");
        let both = apply(target, Some(&one), &config("two"), writer("two"), false, &ctx).expect("no conflict");
        assert_eq!(both["spec"]["set"], json!(["one", "two"]));
        assert_eq!(both["spec"]["map"], json!([{"name": "one", "v": 1}, {"name": "two", "v": 1}]));

        let owned = &both["metadata"]["managedFields"][1]["fieldsV1"];
        assert_eq!(owned["f:metadata"], json!({"f:labels": {"f:two": {}}}));
        assert!(owned["f:spec"]["f:map"].get("k:{\"name\":\"two\"}").is_some(), "{owned}");
    }
}
