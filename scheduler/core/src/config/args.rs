//! `profiles[].pluginConfig`: the arguments of plugins.

use k8s_openapi::api::core::v1::{NodeAffinity, NodeSelectorRequirement, TopologySpreadConstraint};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::time::Duration;
use xebec_api::selector::Operator;

use super::{ConfigError, decode, invalid, require};
use crate::profile::{
    DYNAMIC_RESOURCES, NODE_AFFINITY, POD_AFFINITY, PREEMPTION, Profile, RESOURCES_FIT, Strategy, TOPOLOGY_SPREAD,
    VOLUME_BINDING,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PluginConfig {
    name: String,
    #[serde(default)]
    args: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ResourcesFitArgs {
    scoring_strategy: Option<ScoringStrategy>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ScoringStrategy {
    #[serde(rename = "type")]
    kind: StrategyType,
    #[serde(default)]
    resources: Vec<Resource>,
    requested_to_capacity_ratio: Option<Ratio>,
}

#[derive(Deserialize)]
enum StrategyType {
    LeastAllocated,
    MostAllocated,
    RequestedToCapacityRatio,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resource {
    name: String,
    #[serde(default)]
    weight: u8,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ratio {
    shape: Vec<Point>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Point {
    utilization: u8,
    score: u8,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SpreadArgs {
    #[serde(default)]
    default_constraints: Vec<Constraint>,
    defaulting_type: Option<Defaulting>,
}

#[derive(Deserialize, PartialEq)]
enum Defaulting {
    System,
    List,
}

/// A default constraint has no selector: that comes from the pod's Services and controller.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Constraint {
    max_skew: i32,
    topology_key: String,
    when_unsatisfiable: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PodAffinityArgs {
    hard_pod_affinity_weight: Option<u8>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DynamicResourcesArgs {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct VolumeBindingArgs {
    bind_timeout_seconds: Option<u32>,
    #[serde(default)]
    shape: Vec<Point>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NodeAffinityArgs {
    added_affinity: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PreemptionArgs {
    min_candidate_nodes_percentage: Option<u8>,
    min_candidate_nodes_absolute: Option<u32>,
}

pub(super) fn apply(configs: &[PluginConfig], profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
    for (index, config) in configs.iter().enumerate() {
        let field = &format!("{field}[{index}]");
        require(configs[..index].iter().all(|other| other.name != config.name), field, "repeats an earlier plugin")?;

        let mut args = config.args.clone();
        args.retain(|key, _| key != "apiVersion" && key != "kind");
        let args = Value::Object(args);
        let at = &format!("{field}.args");

        match config.name.as_str() {
            RESOURCES_FIT => resources_fit(decode(&args, at)?, profile, field)?,
            TOPOLOGY_SPREAD => spread(decode(&args, at)?, profile, field)?,
            DYNAMIC_RESOURCES => dynamic_resources(decode(&args, at)?, profile, at)?,
            VOLUME_BINDING => volume_binding(decode(&args, at)?, profile, field)?,
            NODE_AFFINITY => node_affinity(decode(&args, at)?, profile, at)?,
            PREEMPTION => preemption(decode(&args, at)?, at)?,
            POD_AFFINITY => {
                let weight = decode::<PodAffinityArgs>(&args, at)?.hard_pod_affinity_weight.unwrap_or(1);
                require(weight <= 100, field, "hardPodAffinityWeight must be between 0 and 100")?;
                profile.hard_affinity_weight = weight.into();
            }
            other => return Err(invalid(field, format!("arguments for plugin {other:?} are not supported"))),
        }
    }
    Ok(())
}

fn resources_fit(args: ResourcesFitArgs, profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
    let Some(strategy) = args.scoring_strategy else { return Ok(()) };
    require(
        strategy.resources.iter().all(|resource| resource.weight <= 100),
        field,
        "a resource's weight must be at most 100",
    )?;

    if !strategy.resources.is_empty() {
        let weighted =
            strategy.resources.into_iter().map(|resource| (resource.name, i64::from(resource.weight).max(1)));
        profile.scored_resources = weighted.collect();
    }

    match (strategy.kind, strategy.requested_to_capacity_ratio) {
        (StrategyType::LeastAllocated, None) => {}
        (StrategyType::MostAllocated, None) => profile.strategy = Strategy::MostAllocated,
        (StrategyType::RequestedToCapacityRatio, Some(Ratio { shape })) => {
            profile.strategy = Strategy::Ratio(points(&shape, field)?);
        }
        _ => return Err(invalid(field, "requestedToCapacityRatio must be set exactly for the type of that name")),
    }
    Ok(())
}

/// A shape, with its scores scaled to 100.
fn points(shape: &[Point], field: &str) -> Result<Vec<(i64, i64)>, ConfigError> {
    let is_valid = !shape.is_empty()
        && shape.is_sorted_by(|a, b| a.utilization < b.utilization)
        && shape.iter().all(|point| point.utilization <= 100 && point.score <= 10);
    require(is_valid, field, "shape needs increasing utilizations from 0 to 100, with scores from 0 to 10")?;

    Ok(shape.iter().map(|point| (i64::from(point.utilization), i64::from(point.score) * 10)).collect())
}

fn volume_binding(args: VolumeBindingArgs, profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
    if let Some(seconds) = args.bind_timeout_seconds {
        profile.volume_timeout = Duration::from_secs(seconds.into());
    }
    if !args.shape.is_empty() {
        profile.storage_shape = points(&args.shape, field)?;
    }
    Ok(())
}

fn node_affinity(args: NodeAffinityArgs, profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
    let Some(given) = args.added_affinity else { return Ok(()) };
    let field = &format!("{field}.addedAffinity");

    // The types of k8s-openapi skip an unknown field, and fill in a missing one.
    let affinity: NodeAffinity = decode(&given, field)?;
    let known = serde_json::json!(affinity);
    require(known == given, field, "has an unknown field, or lacks a required one")?;

    let required = affinity.required_during_scheduling_ignored_during_execution.iter();
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten();
    let terms = required.flat_map(|all| &all.node_selector_terms).chain(preferred.map(|term| &term.preference));
    for term in terms {
        let mut requirements = term.match_expressions.iter().chain(&term.match_fields).flatten();
        if let Some(NodeSelectorRequirement { key, operator, .. }) = requirements.find(|one| !is_valid(one)) {
            return Err(invalid(
                field,
                format!("the operator {operator:?} of {key:?} is unknown, or has wrong values"),
            ));
        }
    }

    profile.added_affinity = affinity;
    Ok(())
}

fn is_valid(requirement: &NodeSelectorRequirement) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    match Operator::from_name(&requirement.operator) {
        Some(Operator::In | Operator::NotIn) => !values.is_empty(),
        Some(Operator::Exists | Operator::DoesNotExist) => values.is_empty(),
        Some(Operator::GreaterThan | Operator::LessThan) => matches!(values, [only] if only.parse::<i64>().is_ok()),
        None => false,
    }
}

/// Every node is searched for victims, which meets any minimum.
fn preemption(args: PreemptionArgs, field: &str) -> Result<(), ConfigError> {
    let percentage = args.min_candidate_nodes_percentage;
    require(percentage.is_none_or(|given| given <= 100), field, "minCandidateNodesPercentage must be at most 100")?;

    let are_both_zero = percentage == Some(0) && args.min_candidate_nodes_absolute == Some(0);
    require(!are_both_zero, field, "minCandidateNodesPercentage and minCandidateNodesAbsolute cannot both be 0")
}

fn dynamic_resources(args: DynamicResourcesArgs, profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
    if let Some(text) = &args.filter_timeout {
        let timeout = duration(text, &format!("{field}.filterTimeout"))?;
        profile.filter_timeout = (!timeout.is_zero()).then_some(timeout);
    }

    if let Some(text) = &args.binding_timeout {
        let field = &format!("{field}.bindingTimeout");
        profile.binding_timeout = duration(text, field)?;
        require(profile.binding_timeout >= Duration::from_secs(1), field, "must be at least 1 second")?;
    }
    Ok(())
}

fn duration(text: &str, field: &str) -> Result<Duration, ConfigError> {
    let nanos = xebec_api::time::parse_duration(text).map_err(|error| invalid(field, error))?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| invalid(field, "must not be negative"))
}

fn spread(args: SpreadArgs, profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
    if args.defaulting_type != Some(Defaulting::List) {
        return require(args.default_constraints.is_empty(), field, "defaultConstraints require defaultingType: List");
    }

    let constraints = profile.default_spread.insert(Vec::new());
    for Constraint { max_skew, topology_key, when_unsatisfiable } in args.default_constraints {
        require(
            max_skew > 0 && !topology_key.is_empty(),
            field,
            "a constraint needs a topologyKey and a maxSkew above 0",
        )?;
        let is_known = matches!(when_unsatisfiable.as_str(), "DoNotSchedule" | "ScheduleAnyway");
        require(is_known, field, "whenUnsatisfiable must be DoNotSchedule or ScheduleAnyway")?;

        constraints.push(TopologySpreadConstraint { max_skew, topology_key, when_unsatisfiable, ..Default::default() });
    }
    Ok(())
}
