//! The form in which autoscaling/v1's annotations carry the metrics and behavior of autoscaling/v2.

use serde_json::{Value, json};
use xebec_api::meta;

/// A metric source's fields in v1, and their paths in v2. `*` is `target` in a spec and `current` in a status.
const FIELDS: [(&str, &[&str], &[&str]); 8] = [
    ("name", &["resource", "containerResource"], &["name"]),
    ("container", &["containerResource"], &["container"]),
    ("metricName", &["object", "pods", "external"], &["metric", "name"]),
    ("selector", &["object", "pods"], &["metric", "selector"]),
    ("metricSelector", &["external"], &["metric", "selector"]),
    ("*Value", &["object", "external"], &["*", "value"]),
    ("*AverageValue", &["pods", "resource", "containerResource", "external"], &["*", "averageValue"]),
    ("*AverageUtilization", &["resource", "containerResource"], &["*", "averageUtilization"]),
];
const OBJECT_FIELDS: [(&str, &[&str]); 2] =
    [("target", &["describedObject"]), ("averageValue", &["*", "averageValue"])];

/// Converts the value of v2's field of this name to its annotation's form, or with `to_v2` back.
pub(super) fn convert(field: &str, value: Value, to_v2: bool) -> Value {
    match (field, value) {
        ("behavior", value) if to_v2 => recased(value, false),
        ("behavior", value) => {
            let mut behavior = recased(value, true);
            for rules in behavior.as_object_mut().into_iter().flat_map(|both| both.values_mut()) {
                let Value::Object(rules) = rules else { continue };
                for field in ["StabilizationWindowSeconds", "Tolerance"] {
                    // Go prints an absent one as null.
                    rules.entry(field).or_insert(Value::Null);
                }
            }
            behavior
        }
        ("metrics", Value::Array(metrics)) => metrics.iter().map(|one| metric(one, "target", to_v2)).collect(),
        ("currentMetrics", Value::Array(metrics)) => metrics.iter().map(|one| metric(one, "current", to_v2)).collect(),
        (_, value) => value,
    }
}

/// JSON with the keys in the order of upstream's Go fields, since an annotation is compared as text.
pub(super) fn text(value: &Value) -> String {
    const ORDER: &str = "type status kind name apiVersion target metricName metricSelector targetAverageUtilization \
        currentAverageUtilization targetValue currentValue targetAverageValue currentAverageValue selector averageValue \
        container lastTransitionTime reason message matchLabels matchExpressions ScaleUp ScaleDown \
        StabilizationWindowSeconds SelectPolicy Policies Type Value PeriodSeconds Tolerance";

    match value {
        Value::Object(map) => {
            let mut entries: Vec<_> = map.iter().collect();
            entries
                .sort_by_cached_key(|(key, _)| ORDER.split(' ').position(|known| known == *key).unwrap_or(usize::MAX));
            let entries: Vec<_> =
                entries.iter().map(|(key, value)| format!("{}:{}", json!(key), text(value))).collect();
            format!("{{{}}}", entries.join(","))
        }
        Value::Array(items) => format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(",")),
        scalar => scalar.to_string(),
    }
}

/// Upstream prints the behavior with the names of its Go fields.
fn recased(value: Value, upper: bool) -> Value {
    let rename = |mut key: String| {
        if let Some(first) = key.get_mut(..1) {
            if upper { first.make_ascii_uppercase() } else { first.make_ascii_lowercase() }
        }
        key
    };
    match value {
        Value::Object(map) => map
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (rename(key), recased(value, upper)))
            .collect(),
        Value::Array(items) => items.into_iter().map(|item| recased(item, upper)).collect(),
        other => other,
    }
}

fn metric(metric: &Value, side: &str, to_v2: bool) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (kind, source) in metric.as_object().into_iter().flatten().filter(|(_, source)| source.is_object()) {
        // Earlier releases of Xebec served the annotation in v2's own form.
        if to_v2 && (source["metric"].is_object() || (kind != "object" && source[side].is_object())) {
            converted[kind] = source.clone();
            continue;
        }

        let own = FIELDS.into_iter().filter(|(_, kinds, _)| kinds.contains(&kind.as_str())).map(|(v1, _, v2)| (v1, v2));
        let of_object = if kind == "object" { &OBJECT_FIELDS[..] } else { &[] };
        for (v1, v2) in own.chain(of_object.iter().copied()) {
            let v1 = v1.replace('*', side);
            let v1 = vec![v1.as_str()];
            let v2: Vec<&str> = v2.iter().map(|step| if *step == "*" { side } else { *step }).collect();
            let (from, to) = if to_v2 { (v1, v2) } else { (v2, v1) };
            if let Some(value) = meta::get(source, &from) {
                meta::set(&mut converted[kind], &to, value.clone());
            }
        }

        if to_v2 && side == "target" {
            // In v1 an object's `targetValue` cannot be absent, so upstream writes "0" beside an `averageValue`.
            if kind == "object" && source["targetValue"] == "0" && !source["averageValue"].is_null() {
                meta::remove(&mut converted, &["object", "target", "value"]);
            }

            let types = [("averageUtilization", "Utilization"), ("averageValue", "AverageValue")];
            let found =
                types.into_iter().find(|(field, _)| meta::get(&converted, &[kind.as_str(), side, field]).is_some());
            meta::set(&mut converted, &[kind.as_str(), side, "type"], found.map_or("Value", |(_, name)| name).into());
        }
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_metric_with_an_average_gets_no_value_of_zero() {
        let source = json!({"target": {"kind": "Service", "name": "s"}, "metricName": "m", "targetValue": "0", "averageValue": "5"});

        let converted = convert("metrics", json!([{"type": "Object", "object": source}]), true);

        assert_eq!(converted[0]["object"]["target"], json!({"type": "AverageValue", "averageValue": "5"}));
    }
}
