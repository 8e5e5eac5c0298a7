//! `--config`: a `KubeletConfiguration` file. Each field stands for a flag, and a flag on the command line wins.

use clap::{Args, Command, FromArgMatches};
use serde_json::{Map, Value, json};
use xebec_client::features::GateList;
use xebec_node_core::{
    cgroup::Driver,
    eviction::{Signals, Threshold},
    resources,
};

use crate::{flags::Flags, go_duration::GoDuration, node_object::parse_taint};

/// A field, the ID of its flag, and a function that copies the flag's value.
type Field = (&'static str, &'static str, fn(&mut Flags, &Flags));

macro_rules! fields {
    ($($key:literal => $flag:ident $(in $($part:ident).+)?),* $(,)?) => {
        &[$(($key, stringify!($flag), |to, from| to$($(.$part)+)?.$flag.clone_from(&from$($(.$part)+)?.$flag))),*]
    };
}

// After the macro, which it uses.
mod opt_in;

const FIELDS: &[Field] = fields! {
    "address" => address,
    "allowedUnsafeSysctls" => allowed_unsafe_sysctls,
    "cgroupDriver" => cgroup_driver,
    "cgroupRoot" => cgroup_root,
    "clusterDNS" => cluster_dns,
    "clusterDomain" => cluster_domain,
    "containerLogMaxFiles" => container_log_max_files,
    "containerLogMaxSize" => container_log_max_bytes,
    "containerRuntimeEndpoint" => container_runtime_endpoint,
    "enableSystemLogHandler" => enable_system_log_handler,
    "evictionHard" => eviction_hard,
    "evictionMaxPodGracePeriod" => eviction_max_pod_grace_period,
    "evictionMinimumReclaim" => eviction_minimum_reclaim,
    "evictionPressureTransitionPeriod" => eviction_pressure_transition_period,
    "evictionSoft" => eviction_soft,
    "evictionSoftGracePeriod" => eviction_soft_grace_period,
    "imageGCHighThresholdPercent" => image_gc_high_threshold,
    "imageGCLowThresholdPercent" => image_gc_low_threshold,
    "kubeReserved" => kube_reserved,
    "maxParallelImagePulls" => max_parallel_image_pulls,
    "maxPods" => max_pods,
    "nodeLeaseDurationSeconds" => node_lease_duration_seconds,
    "oomScoreAdj" => oom_score_adj,
    "podLogsDir" => pod_logs_dir,
    "podPidsLimit" => pod_max_pids,
    "port" => port,
    "providerID" => provider_id,
    "registerWithTaints" => register_with_taints,
    "resolvConf" => resolv_conf,
    "shutdownGracePeriod" => shutdown_grace_period,
    "shutdownGracePeriodCriticalPods" => shutdown_grace_period_critical_pods,
    "staticPodPath" => pod_manifest_path,
    "systemReserved" => system_reserved,
    "cpuManagerPolicy" => cpu_manager_policy in resources,
    "failSwapOn" => fail_swap_on in resources,
    "memorySwap" => memory_swap_behavior in resources,
    "protectKernelDefaults" => protect_kernel_defaults in resources,
    "reservedSystemCPUs" => reserved_cpus in resources,
    "seccompDefault" => seccomp_default in resources,
    "singleProcessOOMKill" => single_process_oom_kill in resources,
};

/// The fields that are no settings here, with the one value that describes what the agent does.
fn fixed() -> Value {
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}},
        "authorization": {"mode": "Webhook"},
        "cgroupsPerQOS": true,
        "cpuCFSQuota": true,
        "enableDebuggingHandlers": true,
        "enforceNodeAllocatable": ["pods"],
        "healthzPort": 0,
        "mergeDefaultEvictionSettings": true,
        "readOnlyPort": 0,
        "registerNode": true,
        "rotateCertificates": true,
        "serializeImagePulls": false,
        "serverTLSBootstrap": true,
    })
}

/// `flags` with the settings of the file, where the command line has none.
pub fn apply(mut flags: Flags, file: &[u8]) -> Result<Flags, String> {
    let document = xebec_yaml::Configuration::parse(file)?;
    let fixed = fixed();
    let mut errors = Vec::new();
    let Some(config) = document.value.as_object().filter(|config| config.contains_key("kind")) else {
        return Err("the file must have `kind: KubeletConfiguration`".into());
    };

    for (key, value) in config {
        match FIELDS.iter().chain(opt_in::FIELDS).find(|(name, ..)| name == key) {
            Some(_) if opt_in::is_default(key, value) => {}
            Some((_, id, _)) if is_unset(value) || flags.given.0.iter().any(|given| given == id) => {}
            Some((_, id, copy)) => match parse(id, &flag_text(key, value)) {
                Ok(parsed) => copy(&mut flags, &parsed),
                Err(error) => errors.push(format!("{key}: {error}")),
            },
            None if key == "featureGates" && value.is_object() => match GateList::parse(&flag_text(key, value)) {
                // First, so that the command line wins.
                Ok(gates) => flags.features.feature_gates.insert(0, gates),
                Err(error) => errors.push(format!("{key}: {error}")),
            },
            None if key == "tracing" && value.is_object() => match xebec_yaml::decode(value, key) {
                Ok(config) => flags.tracing = Some(config),
                Err(error) => errors.push(error.to_string()),
            },
            None => check_fixed(key, value, &fixed[key], &mut errors),
        }
    }

    let errors: Vec<_> = errors.iter().map(|error| document.locate(error)).collect();
    if errors.is_empty() { Ok(flags) } else { Err(errors.join("; ")) }
}

/// Tools that write the file from Go's types leave these for fields without a value.
fn is_unset(value: &Value) -> bool {
    value.is_null() || *value == "" || *value == "0s"
}

/// The recursion is bounded by the YAML reader's depth limit.
fn check_fixed(path: &str, value: &Value, expected: &Value, errors: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                check_fixed(&format!("{path}.{key}"), value, &expected[key], errors);
            }
        }
        _ if value == expected || is_unset(value) || expected.is_null() && (*value == 0 || *value == "0") => {}
        _ if expected.is_null() => errors.push(format!("{path}: unknown or unsupported field; remove it")),
        _ => errors.push(format!("{path}: only {expected} is supported")),
    }
}

/// A field's value as the value of its flag.
fn flag_text(key: &str, value: &Value) -> String {
    if let Some(text) = opt_in::flag_text(key, value) {
        return text;
    }

    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let taint = |taint: &Value| {
        let part = |name: &str| taint[name].as_str().unwrap_or_default();
        format!("{}={}:{}", part("key"), part("value"), part("effect")).replace("=:", ":")
    };

    let words: Vec<String> = match value {
        Value::Array(items) if key == "registerWithTaints" => items.iter().map(taint).collect(),
        Value::Array(items) => items.iter().map(text).collect(),
        Value::Object(entries) if key == "memorySwap" && entries.keys().all(|name| name == "swapBehavior") => {
            entries.values().map(text).collect()
        }
        Value::Object(entries) => entries.iter().map(|(name, value)| format!("{name}={}", text(value))).collect(),
        _ if key == "containerLogMaxSize" => {
            let bytes = resources::value(&k8s_openapi::apimachinery::pkg::api::resource::Quantity(text(value)));
            vec![bytes.map_or_else(|| text(value), |bytes| bytes.to_string())]
        }
        _ => vec![text(value)],
    };
    words.join(",")
}

/// The default flags, with this value for one. An empty list or map leaves the default.
fn parse(id: &str, value: &str) -> Result<Flags, String> {
    let command = Flags::augment_args(Command::new("node").no_binary_name(true));
    let name = command.get_arguments().find(|flag| flag.get_id() == id).and_then(clap::Arg::get_long);
    let argument = if value.is_empty() { None } else { name.map(|name| format!("--{name}={value}")) };

    let parsed = command.try_get_matches_from(argument).and_then(|matches| Flags::from_arg_matches(&matches));
    parsed.map_err(|error| error.to_string().lines().next().unwrap_or_default().replace("error: ", ""))
}

/// The configuration in effect, for `/configz`.
pub fn effective(flags: &Flags) -> Value {
    fn signals<T: ToString>(signals: &Signals<T>) -> Map<String, Value> {
        signals.0.iter().map(|(signal, value)| (signal.name().to_owned(), value.to_string().into())).collect()
    }

    let hard: Signals<Threshold> = flags.hard_thresholds();
    let duration = GoDuration::to_string;
    let mut config = fixed();
    if let Some(tracing) = &flags.tracing {
        config["tracing"] = json!(tracing);
    }
    let settings = json!({
        "address": flags.address,
        "allowedUnsafeSysctls": flags.allowed_unsafe_sysctls,
        "cgroupDriver": flags.cgroup_driver.map(Driver::as_str),
        "cgroupRoot": flags.cgroup_root,
        "clusterDNS": flags.cluster_dns,
        "clusterDomain": flags.cluster_domain,
        "containerLogMaxFiles": flags.container_log_max_files,
        "containerLogMaxSize": flags.container_log_max_bytes.to_string(),
        "containerRuntimeEndpoint": flags.container_runtime_endpoint,
        "evictionHard": signals(&hard),
        "evictionMaxPodGracePeriod": flags.eviction_max_pod_grace_period,
        "evictionMinimumReclaim": signals(&flags.eviction_minimum_reclaim),
        "evictionPressureTransitionPeriod": duration(&flags.eviction_pressure_transition_period),
        "evictionSoft": signals(&flags.eviction_soft),
        "evictionSoftGracePeriod": signals(&flags.eviction_soft_grace_period),
        "imageGCHighThresholdPercent": flags.image_gc_high_threshold,
        "imageGCLowThresholdPercent": flags.image_gc_low_threshold,
        "kubeReserved": resources::parse_list(&flags.kube_reserved).ok(),
        "maxParallelImagePulls": flags.max_parallel_image_pulls,
        "maxPods": flags.max_pods,
        "nodeLeaseDurationSeconds": flags.node_lease_duration_seconds,
        "oomScoreAdj": flags.oom_score_adj,
        "podLogsDir": flags.pod_logs_dir.to_string_lossy(),
        "podPidsLimit": flags.pod_max_pids,
        "port": flags.port,
        "providerID": flags.provider_id,
        "registerWithTaints": flags.register_with_taints.iter().flat_map(|text| parse_taint(text)).collect::<Vec<_>>(),
        "resolvConf": flags.resolv_conf.to_string_lossy(),
        "shutdownGracePeriod": duration(&flags.shutdown_grace_period),
        "shutdownGracePeriodCriticalPods": duration(&flags.shutdown_grace_period_critical_pods),
        "staticPodPath": flags.pod_manifest_path.as_ref().map(|path| path.to_string_lossy()),
        "systemReserved": resources::parse_list(&flags.system_reserved).ok(),
    });

    let own = &flags.resources;
    let more_settings = json!({
        "enableSystemLogHandler": flags.enable_system_log_handler != Some(false),
        "cpuManagerPolicy": own.cpu_manager_policy,
        "failSwapOn": own.fail_swap_on == Some(true),
        "memorySwap": {"swapBehavior": own.memory_swap_behavior},
        "protectKernelDefaults": own.protect_kernel_defaults == Some(true),
        "reservedSystemCPUs": own.reserved_cpus.as_ref().map(ToString::to_string),
        "seccompDefault": own.seccomp_default == Some(true),
        "singleProcessOOMKill": own.single_process_oom_kill,
    });

    let parts = [settings, more_settings, opt_in::effective(flags)];
    for (key, value) in parts.iter().filter_map(Value::as_object).flatten() {
        if !value.is_null() {
            config[key] = value.clone();
        }
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flags: Flags, fields: &str) -> Result<Value, String> {
        let file = format!("apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n{fields}");
        apply(flags, file.as_bytes()).map(|flags| effective(&flags))
    }

    #[test]
    fn feature_gates_must_describe_the_agent() {
        let with_gates = |gates: &str| {
            let file = format!("{{kind: KubeletConfiguration, featureGates: {{{gates}}}}}");
            apply(parse("", "").unwrap(), file.as_bytes()).map(drop)
        };
        assert_eq!(with_gates("RotateKubeletServerCertificate: true, MemoryQoS: false"), Ok(()));
        assert!(with_gates("QOSReserved: true").unwrap_err().contains("does not implement the feature QOSReserved"));
    }

    #[test]
    fn the_files_gates_count_where_the_command_line_has_none() {
        let file = "{kind: KubeletConfiguration, featureGates: {NodeDeclaredFeatures: false, MemoryQoS: false}}";
        let flags = apply(parse("feature_gates", "MemoryQoS=true").unwrap(), file.as_bytes()).unwrap();

        let gates = GateList::last_values(&flags.features.feature_gates);
        assert_eq!(Vec::from_iter(gates), [("MemoryQoS", true), ("NodeDeclaredFeatures", false)]);
    }

    #[test]
    fn the_command_line_wins_over_the_file_and_the_file_over_defaults() {
        let fields = "maxPods: 5\nport: 1\ncontainerLogMaxSize: 1Ki\nevictionHard: {pid.available: 10%, memory.available: 1Gi}\n\
            shutdownGracePeriod: 1m30s\nsyncFrequency: 0s\nlogging: {verbosity: 0}\nauthorization: {mode: Webhook}";
        let config = read(parse("max_pods", "110").unwrap(), fields).unwrap();
        let picked = [
            "/maxPods",
            "/port",
            "/containerLogMaxSize",
            "/evictionHard/pid.available",
            "/evictionHard/memory.available",
            "/shutdownGracePeriod",
        ];
        assert_eq!(json!(picked.map(|path| config.pointer(path))), json!([110, 1, "1024", "10%", "1Gi", "90s"]));
    }

    #[test]
    fn another_field_does_not_reset_a_hard_inode_threshold() {
        let from_file = read(parse("port", "").unwrap(), "evictionHard: {nodefs.inodesFree: 1%}\nmaxPods: 5");
        let from_flag = read(parse("eviction_hard", "nodefs.inodesFree<1%").unwrap(), "maxPods: 5");

        for config in [from_file, from_flag] {
            assert_eq!(config.unwrap()["evictionHard"]["nodefs.inodesFree"], "1%");
        }
    }

    #[test]
    fn every_field_reaches_its_flag_and_configz() {
        let fields = "address: 192.0.2.1\nallowedUnsafeSysctls: [net.*]\ncgroupDriver: systemd\ncgroupRoot: /r\nclusterDNS: [192.0.2.2]\n\
            clusterDomain: d\ncontainerLogMaxFiles: 9\ncontainerLogMaxSize: '9'\ncontainerRuntimeEndpoint: /e\nevictionMaxPodGracePeriod: 9\n\
            evictionMinimumReclaim: {pid.available: '9'}\nevictionPressureTransitionPeriod: 9s\nevictionSoft: {pid.available: 9%}\n\
            evictionSoftGracePeriod: {pid.available: 9s}\nimageGCHighThresholdPercent: 9\nimageGCLowThresholdPercent: 8\nkubeReserved: {cpu: 9m}\n\
            maxParallelImagePulls: 9\nmaxPods: 9\nnodeLeaseDurationSeconds: 9\noomScoreAdj: -9\npodLogsDir: /l\npodPidsLimit: 9\nport: 9\n\
            providerID: p\nregisterWithTaints: [{key: k, effect: NoSchedule}]\nresolvConf: /c\nshutdownGracePeriod: 9s\n\
            shutdownGracePeriodCriticalPods: 8s\nstaticPodPath: /s\nsystemReserved: {memory: 9Mi}\ncpuManagerPolicy: static\nfailSwapOn: true\n\
            memorySwap: {swapBehavior: LimitedSwap}\nprotectKernelDefaults: true\nreservedSystemCPUs: 0-1\nseccompDefault: true\n\
            singleProcessOOMKill: true\nenableSystemLogHandler: false";
        let config = read(parse("port", "").unwrap(), fields).unwrap();
        let given = xebec_yaml::read(fields.as_bytes()).unwrap().value;
        for (key, ..) in FIELDS.iter().filter(|(key, ..)| *key != "evictionHard") {
            assert!(config[key] == given[key] && !given[key].is_null(), "{key}: {}", config[key]);
        }
    }

    #[test]
    fn tracing_reaches_configz_and_has_no_other_fields() {
        let config = read(parse("port", "").unwrap(), "tracing: {samplingRatePerMillion: 9}").unwrap();
        assert_eq!(config["tracing"], json!({"samplingRatePerMillion": 9}));
        assert!(read(parse("port", "").unwrap(), "tracing: {rate: 9}").unwrap_err().contains("unknown field"));
    }

    #[test]
    fn all_fields_that_cannot_be_honored_are_named() {
        let error =
            read(parse("port", "").unwrap(), "authentication: {anonymous: {enabled: true}}\nmaxPod: 1\nport: high")
                .unwrap_err();
        for part in [
            "authentication.anonymous.enabled: only false is supported",
            "maxPod: unknown or unsupported",
            "port: invalid value 'high'",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}
