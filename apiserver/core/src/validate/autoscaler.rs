//! HorizontalPodAutoscalers (kubernetes `pkg/apis/autoscaling/validation`).

use super::cursor::Cursor;
use crate::conversion::Conversion;

checks!(
    autoscaler,
    min_replicas,
    autoscaler_v1,
    autoscaler_v1_status,
    scaling_policies,
    metric_spec,
    metric_target_type
);

/// A metric's `type`, and the field that describes it.
const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

/// Version 1 is validated as the version 2 that it is stored as, with what its annotations carry.
fn as_v2(autoscaler: &Cursor<'_>, field: &str, type_name: &str) {
    let mut stored = autoscaler.value.clone();
    Conversion::AutoscalerV1.store(&mut stored);
    autoscaler.with(&stored, autoscaler.path.clone()).at(field).validate_as(type_name);
}

fn autoscaler_v1(autoscaler: &Cursor<'_>) {
    as_v2(autoscaler, "spec", "autoscaling.v2.HorizontalPodAutoscalerSpec");
}

fn autoscaler_v1_status(autoscaler: &Cursor<'_>) {
    as_v2(autoscaler, "status", "autoscaling.v2.HorizontalPodAutoscalerStatus");
}

fn autoscaler(spec: &Cursor<'_>) {
    let most = spec.at("maxReplicas").or_zero();
    if spec.number("minReplicas").is_some_and(|least| least > most.int()) {
        most.invalid("must be greater than or equal to `minReplicas`");
    }

    let outlives_pods =
        spec.list("metrics").iter().any(|metric| metric["type"] == "Object" || metric["type"] == "External");
    if spec.number("minReplicas") == Some(0) && !outlives_pods {
        spec.at("metrics")
            .forbidden("must specify at least one Object or External metric to support scaling to zero replicas");
    }

    let version = spec.at("scaleTargetRef.apiVersion").or_empty();
    match version.str().matches('/').count() {
        0 if spec.text("scaleTargetRef.kind") != "ReplicationController" => {
            version.invalid("apiVersion must specify API group");
        }
        0 | 1 => {}
        _ => version.invalid(format!("unexpected GroupVersion string: {}", version.str())),
    }
}

fn min_replicas(replicas: &Cursor<'_>) {
    let least = i64::from(!replicas.has_feature("HPAScaleToZero"));
    if replicas.int() < least {
        replicas.invalid(format!("must be greater than or equal to {least}"));
    }
}

/// In canonical form an empty list is absent, and then has its default.
fn scaling_policies(autoscaler: &Cursor<'_>) {
    for path in ["spec.behavior.scaleUp.policies", "spec.behavior.scaleDown.policies"] {
        if autoscaler.has(path) && autoscaler.list(path).is_empty() {
            autoscaler.at(path).required("must specify at least one Policy");
        }
    }
}

fn metric_spec(metric: &Cursor<'_>) {
    let present: Vec<_> = SOURCES.into_iter().filter_map(|(kind, name)| Some((kind, metric.get(name)?))).collect();
    if let Some((kind, source)) = present.first() {
        source.validate_as(&format!("autoscaling.v2.{kind}MetricSource"));
        target(kind, &source.at("target"));
    }
    let wanted = metric.text("type");
    if let Some((_, name)) = SOURCES.into_iter().find(|(kind, name)| *kind == wanted && !metric.has(name)) {
        metric.at(name).required("must populate information for the given metric source");
    }
    for (_, source) in present.iter().filter(|(kind, _)| present.len() > 1 && *kind != wanted) {
        source.forbidden("must populate the given metric source only");
    }
}

fn target(kind: &str, target: &Cursor<'_>) {
    let value = target.at("value");
    let average = target.at("averageValue");
    let utilization = target.at("averageUtilization");

    match (kind, target.has("value"), target.has("averageValue"), target.has("averageUtilization")) {
        ("Object", false, false, _) => average.required("must set either a target value or averageValue"),
        ("External", false, false, _) => {
            average.required("must set either a target value for metric or a per-pod target")
        }
        ("External", true, true, _) => {
            value.forbidden("may not set both a target value for metric and a per-pod target")
        }
        ("Pods", _, false, _) => average.required("must specify a positive target averageValue"),
        ("Resource" | "ContainerResource", _, false, false) => {
            utilization.required("must set either a target raw value or a target utilization");
        }
        ("Resource" | "ContainerResource", _, true, true) => {
            average.forbidden("may not set both a target raw value and a target utilization");
        }
        _ => {}
    }
}

fn metric_target_type(target: &Cursor<'_>) {
    if !matches!(target.text("type"), "Utilization" | "Value" | "AverageValue") {
        target.at("type").or_empty().invalid("must be either Utilization, Value, or AverageValue");
    }
}
