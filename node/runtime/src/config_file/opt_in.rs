//! The fields of features that are off by default.
//!
//! Zero is no value for any of them. Releases up to 0.3 lacked these fields, and accepted them in that form.

use serde_json::{Map, Value, json};
use xebec_node_core::{resource_managers::ReservedMemory, resources, shutdown::Schedule};

use super::{Field, is_unset};
use crate::flags::Flags;

pub(super) const FIELDS: &[Field] = fields! {
    "crashLoopBackOff" => max_container_restart_period,
    "enableSystemLogQuery" => enable_system_log_query,
    "imageMaximumGCAge" => image_maximum_gc_age,
    "shutdownGracePeriodByPodPriority" => shutdown_grace_period_by_pod_priority,
    "cpuCFSQuotaPeriod" => cpu_cfs_quota_period in resources,
    "memoryReservationPolicy" => memory_reservation_policy in resources,
    "memoryThrottlingFactor" => memory_throttling_factor in resources,
    "cpuManagerPolicyOptions" => cpu_manager_policy_options in resources.managers,
    "memoryManagerPolicy" => memory_manager_policy in resources.managers,
    "reservedMemory" => reserved_memory in resources.managers,
    "topologyManagerPolicy" => topology_manager_policy in resources.managers,
    "topologyManagerPolicyOptions" => topology_manager_policy_options in resources.managers,
    "topologyManagerScope" => topology_manager_scope in resources.managers,
};

/// Whether `key` is one of these fields, and has no value.
pub(super) fn is_default(key: &str, value: &Value) -> bool {
    FIELDS.iter().any(|(name, ..)| *name == key) && is_zero(value)
}

/// The recursion is bounded by the YAML reader's depth limit.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_zero),
        _ => is_unset(value) || *value == 0 || *value == "0",
    }
}

/// The flag's value for a field that is a struct, or a list of them. One with an unknown member stays JSON, which its flag
/// rejects.
pub(super) fn flag_text(key: &str, value: &Value) -> Option<String> {
    let each = |item: fn(&Value) -> Option<String>, separator: &str| {
        let items = value.as_array()?.iter().map(|own| item(own).unwrap_or_else(|| own.to_string()));
        Some(items.collect::<Vec<_>>().join(separator))
    };

    let text = match key {
        "crashLoopBackOff" => members(value, ["maxContainerRestartPeriod"]).map(|[period]| scalar(period)),
        "reservedMemory" => each(reservation, ";"),
        "shutdownGracePeriodByPodPriority" => each(stage, ","),
        _ => return None,
    };
    Some(text.unwrap_or_else(|| value.to_string()))
}

/// The members of a struct that has no others.
fn members<'a, const N: usize>(value: &'a Value, names: [&str; N]) -> Option<[&'a Value; N]> {
    let is_known = value.as_object()?.keys().all(|key| names.contains(&key.as_str()));
    is_known.then(|| names.map(|name| &value[name]))
}

/// A member that is absent is 0, as in Go.
fn scalar(value: &Value) -> String {
    match value {
        Value::Null => "0".to_owned(),
        Value::String(text) => text.clone(),
        _ => value.to_string(),
    }
}

fn reservation(value: &Value) -> Option<String> {
    let [node, limits] = members(value, ["numaNode", "limits"])?;
    let limits: Vec<_> = limits.as_object()?.iter().map(|(name, bytes)| format!("{name}={}", scalar(bytes))).collect();
    Some(format!("{}:{}", scalar(node), limits.join(",")))
}

fn stage(value: &Value) -> Option<String> {
    let [priority, seconds] = members(value, ["priority", "shutdownGracePeriodSeconds"])?;
    Some(format!("{}={}", scalar(priority), scalar(seconds)))
}

/// These fields as they are in effect.
pub(super) fn effective(flags: &Flags) -> Value {
    let own = &flags.resources;
    let managers = &own.managers;

    let schedule = Schedule::parse(&flags.shutdown_grace_period_by_pod_priority).unwrap_or_default();
    let stages: Vec<Value> = schedule
        .stages()
        .map(|(priority, period)| json!({"priority": priority, "shutdownGracePeriodSeconds": period.as_secs()}))
        .collect();

    let mut reservations = Vec::new();
    for (node, amounts) in ReservedMemory::parse(&managers.reserved_memory).unwrap_or_default().0 {
        let limits: Map<String, Value> =
            amounts.into_iter().map(|(name, bytes)| (name, resources::binary_quantity(bytes).0.into())).collect();
        reservations.push(json!({"numaNode": node, "limits": limits}));
    }

    let restart_period = format!("{}s", flags.restart_delay_max().unwrap_or_default().as_secs_f64());
    let cpu_period = own.cpu_cfs_quota_period.map_or_else(|| "100ms".to_owned(), |period| period.to_string());
    json!({
        "crashLoopBackOff": {"maxContainerRestartPeriod": restart_period},
        "enableSystemLogQuery": flags.enable_system_log_query == Some(true),
        "imageMaximumGCAge": flags.image_maximum_gc_age.to_string(),
        "shutdownGracePeriodByPodPriority": stages,
        "cpuCFSQuotaPeriod": cpu_period,
        "memoryReservationPolicy": own.memory_reservation_policy,
        "memoryThrottlingFactor": own.memory_throttling_factor,
        "cpuManagerPolicyOptions": options(&managers.cpu_manager_policy_options),
        "memoryManagerPolicy": managers.memory_manager_policy,
        "reservedMemory": reservations,
        "topologyManagerPolicy": managers.topology_manager_policy,
        "topologyManagerPolicyOptions": options(&managers.topology_manager_policy_options),
        "topologyManagerScope": managers.topology_manager_scope,
    })
}

fn options(pairs: &[String]) -> Map<String, Value> {
    pairs.iter().filter_map(|pair| pair.split_once('=')).map(|(name, value)| (name.to_owned(), value.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config_file, flags::tests::parse};

    fn read(fields: &str) -> Result<Value, String> {
        let flags = config_file::apply(parse(""), format!("kind: KubeletConfiguration\n{fields}").as_bytes())?;
        flags.check().map_err(|error| error.to_string())?;
        Ok(config_file::effective(&flags))
    }

    #[test]
    fn every_opt_in_field_reaches_its_flag_and_configz() {
        let fields = "crashLoopBackOff: {maxContainerRestartPeriod: 9s}\nenableSystemLogQuery: true\nimageMaximumGCAge: 900s\n\
            shutdownGracePeriodByPodPriority: [{priority: -1, shutdownGracePeriodSeconds: 9}, {priority: 5, shutdownGracePeriodSeconds: 8}]\n\
            cpuCFSQuotaPeriod: 0.5s\nmemoryReservationPolicy: TieredReservation\nmemoryThrottlingFactor: 0.5\n\
            cpuManagerPolicy: static\ncpuManagerPolicyOptions: {full-pcpus-only: 'true'}\nmemoryManagerPolicy: Static\n\
            reservedMemory: [{numaNode: 0, limits: {memory: 1Gi, hugepages-2Mi: 4Mi}}, {numaNode: 1, limits: {memory: 9Mi}}]\n\
            topologyManagerPolicy: restricted\ntopologyManagerPolicyOptions: {max-allowable-numa-nodes: '9'}\n\
            topologyManagerScope: pod";
        let config = read(fields).unwrap();

        let given = xebec_yaml::read(fields.as_bytes()).unwrap().value;
        for (key, ..) in FIELDS {
            assert!(config[key] == given[key] && !given[key].is_null(), "{key}: {}", config[key]);
        }
    }

    #[test]
    fn what_earlier_releases_accepted_leaves_the_defaults() {
        let fields = "crashLoopBackOff: {maxContainerRestartPeriod: 0s}\ncpuCFSQuotaPeriod: 0\nimageMaximumGCAge: 0s\n\
            memoryThrottlingFactor: 0\ncpuManagerPolicyOptions: {}\nmemoryManagerPolicy: None\ntopologyManagerPolicy: none\n\
            enableSystemLogHandler: true";
        assert_eq!(read(fields).unwrap(), read("").unwrap());
    }

    #[test]
    fn an_unknown_member_of_a_struct_is_named() {
        for (fields, named) in [
            ("crashLoopBackOff: {maxPeriod: 9s}", "maxPeriod"),
            ("shutdownGracePeriodByPodPriority: [{seconds: 9}]", "seconds"),
            ("memoryManagerPolicy: Static\nreservedMemory: [{cell: 0}]", "cell"),
        ] {
            let error = read(fields).unwrap_err();
            assert!(error.contains(named), "{error}");
        }
    }
}
