//! The part of a status that is a pod's own.

use std::borrow::Cow;

use jiff::Timestamp;
use k8s_openapi::api::core::v1 as core;
use xebec_api::{
    codec::{Error, protobuf_fields::Message},
    typed::enums::{ConditionStatus, PodConditionType, PodPhase},
};

use crate::metadata::nonempty_text;

/// The fields of `PodStatus` that loops read, but for the [`Allocation`](crate::Allocation).
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the fields are upstream's")]
pub struct Status {
    pub phase: Option<PodPhase>,
    pub reason: Option<String>,
    pub nominated_node_name: Option<String>,
    pub start_time: Option<Timestamp>,
    pub pod_ip: Option<String>,
    pub pod_ips: Vec<String>,
    pub conditions: Vec<Condition>,
    pub containers: Vec<ContainerStatus>,
    pub init_containers: Vec<ContainerStatus>,
    pub ephemeral_containers: Vec<ContainerStatus>,
}

/// A `PodCondition`. Absent text is empty, and an absent generation 0.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the fields are upstream's")]
pub struct Condition {
    pub type_: Cow<'static, str>,
    pub status: Option<ConditionStatus>,
    pub reason: Box<str>,
    pub message: Box<str>,
    pub last_transition_time: Option<Timestamp>,
    pub observed_generation: i64,
}

/// What loops read of a container's status.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the fields are upstream's")]
pub struct ContainerStatus {
    pub name: String,
    pub restart_count: i32,
    pub has_container_id: bool,
    pub state: ContainerState,
}

/// A container's state. If a status has several, the last of these counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the states are upstream's")]
pub enum ContainerState {
    #[default]
    Unreported,
    Running,
    Waiting,
    Terminated {
        exit_code: i32,
        finished_at: Option<Timestamp>,
    },
}

impl Status {
    pub(crate) fn read(message: Message<'_>) -> Result<Self, Error> {
        let mut status = Self::default();
        message.for_each(|member| {
            let container = || ContainerStatus::read(member.message()?);
            match member.name() {
                "phase" => status.phase = PodPhase::parse(&member.text()?),
                "reason" => status.reason = nonempty_text(member)?,
                "nominatedNodeName" => status.nominated_node_name = nonempty_text(member)?,
                "startTime" => status.start_time = member.time()?,
                "podIP" => status.pod_ip = nonempty_text(member)?,
                "podIPs" => status.pod_ips.push(member.message()?.decode::<core::PodIP>()?.ip),
                "conditions" => status.conditions.push(Condition::read(member.message()?)?),
                "containerStatuses" => status.containers.push(container()?),
                "initContainerStatuses" => status.init_containers.push(container()?),
                "ephemeralContainerStatuses" => status.ephemeral_containers.push(container()?),
                _ => {}
            }
            Ok(())
        })?;

        status.pod_ips.shrink_to_fit();
        status.conditions.shrink_to_fit();
        status.containers.shrink_to_fit();
        status.init_containers.shrink_to_fit();
        Ok(status)
    }
}

impl From<&core::PodStatus> for Status {
    fn from(status: &core::PodStatus) -> Self {
        let containers = |list: &Option<Vec<_>>| list.iter().flatten().map(ContainerStatus::from).collect();
        Self {
            phase: status.phase.as_deref().and_then(PodPhase::parse),
            reason: status.reason.clone(),
            nominated_node_name: status.nominated_node_name.clone(),
            start_time: status.start_time.as_ref().map(|time| time.0),
            pod_ip: status.pod_ip.clone(),
            pod_ips: status.pod_ips.iter().flatten().map(|entry| entry.ip.clone()).collect(),
            conditions: status.conditions.iter().flatten().map(Condition::from).collect(),
            containers: containers(&status.container_statuses),
            init_containers: containers(&status.init_container_statuses),
            ephemeral_containers: containers(&status.ephemeral_container_statuses),
        }
    }
}

impl Condition {
    /// Whether its status is `True`.
    pub fn is_true(&self) -> bool {
        self.status == Some(ConditionStatus::True)
    }

    fn read(message: Message<'_>) -> Result<Self, Error> {
        let mut condition = Self::default();
        message.for_each(|member| {
            match member.name() {
                "type" => condition.type_ = condition_type(&member.text()?),
                "status" => condition.status = ConditionStatus::parse(&member.text()?),
                "reason" => condition.reason = member.text()?.into(),
                "message" => condition.message = member.text()?.into(),
                "lastTransitionTime" => condition.last_transition_time = member.time()?,
                "observedGeneration" => condition.observed_generation = member.integer()?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(condition)
    }
}

impl From<&core::PodCondition> for Condition {
    fn from(condition: &core::PodCondition) -> Self {
        Self {
            type_: condition_type(&condition.type_),
            status: ConditionStatus::parse(&condition.status),
            reason: condition.reason.as_deref().unwrap_or_default().into(),
            message: condition.message.as_deref().unwrap_or_default().into(),
            last_transition_time: condition.last_transition_time.as_ref().map(|time| time.0),
            observed_generation: condition.observed_generation.unwrap_or(0),
        }
    }
}

/// Only the type of a readiness gate takes memory.
fn condition_type(text: &str) -> Cow<'static, str> {
    PodConditionType::parse(text).map_or_else(|| text.to_owned().into(), |known| known.as_str().into())
}

impl ContainerStatus {
    fn read(message: Message<'_>) -> Result<Self, Error> {
        let mut status = Self::default();
        message.for_each(|member| {
            match member.name() {
                "name" => status.name = member.text()?.into_owned(),
                "restartCount" => status.restart_count = member.integer()? as i32,
                "containerID" => status.has_container_id = !member.text()?.is_empty(),
                "state" => status.state = ContainerState::read(member.message()?)?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(status)
    }
}

impl From<&core::ContainerStatus> for ContainerStatus {
    fn from(status: &core::ContainerStatus) -> Self {
        Self {
            name: status.name.clone(),
            restart_count: status.restart_count,
            has_container_id: status.container_id.as_ref().is_some_and(|id| !id.is_empty()),
            state: status.state.as_ref().map(ContainerState::from).unwrap_or_default(),
        }
    }
}

impl ContainerState {
    fn read(message: Message<'_>) -> Result<Self, Error> {
        let mut state = Self::Unreported;
        message.for_each(|member| {
            state = state.max(match member.name() {
                "running" => Self::Running,
                "waiting" => Self::Waiting,
                "terminated" => Self::terminated(&member.message()?.decode()?),
                _ => Self::Unreported,
            });
            Ok(())
        })?;
        Ok(state)
    }

    fn terminated(state: &core::ContainerStateTerminated) -> Self {
        Self::Terminated { exit_code: state.exit_code, finished_at: state.finished_at.as_ref().map(|time| time.0) }
    }
}

impl From<&core::ContainerState> for ContainerState {
    fn from(state: &core::ContainerState) -> Self {
        match state {
            core::ContainerState { terminated: Some(terminated), .. } => Self::terminated(terminated),
            core::ContainerState { waiting: Some(_), .. } => Self::Waiting,
            core::ContainerState { running: Some(_), .. } => Self::Running,
            _ => Self::Unreported,
        }
    }
}
