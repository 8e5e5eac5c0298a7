//! How well something is, and what is wrong.

use serde_json::Value;
use xebec_api::{meta, typed::enums::ConditionStatus};

/// Ordered from the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Failed,
    Warning,
    /// On its way, with no sign of trouble.
    Progressing,
    Healthy,
    /// Finished, scaled to zero, or nothing that has a health.
    Neutral,
}

impl Health {
    /// Its CSS class.
    pub fn class(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Warning => "warning",
            Self::Progressing => "progressing",
            Self::Healthy => "healthy",
            Self::Neutral => "neutral",
        }
    }

    pub fn needs_attention(self) -> bool {
        self <= Self::Warning
    }

    /// By the words that Tables and statuses use.
    pub fn of_word(word: &str) -> Self {
        let word = word.strip_prefix("Init:").unwrap_or(word);
        let has = |parts: &[&str]| parts.iter().any(|part| word.contains(part));
        match word {
            "Running" | "Ready" | "Active" | "Bound" | "Available" | "Healthy" => Self::Healthy,
            _ if has(&["Err", "BackOff", "Fail", "OOMKilled", "NotReady", "Invalid", "Evicted", "Lost"]) => {
                Self::Failed
            }
            _ if has(&["Unschedulable", "SchedulingDisabled", "Unknown", "Warning", "Unhealthy"]) => Self::Warning,
            _ if has(&["Pending", "Creating", "Initializing", "Terminating", "/"]) => Self::Progressing,
            _ => Self::Neutral,
        }
    }

    /// Of a status condition, whose type says whether `True` is good.
    pub fn of_condition(condition: &Value) -> Self {
        let kind = meta::str_at(condition, &["type"]);
        let is_adverse =
            ["Pressure", "Unavailable", "Fail", "Degraded", "Stalled"].iter().any(|part| kind.contains(part));
        match (status_of(condition), is_adverse) {
            (Some(ConditionStatus::True), false) | (Some(ConditionStatus::False), true) => Self::Healthy,
            (Some(ConditionStatus::True), true) => Self::Failed,
            _ if condition["reason"] == "PodCompleted" => Self::Neutral,
            _ => Self::Warning,
        }
    }
}

/// A health with the word for it, and what else is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub health: Health,
    pub word: String,
    pub detail: String,
}

impl State {
    pub fn new(health: Health, word: impl Into<String>) -> Self {
        Self { health, word: word.into(), detail: String::new() }
    }

    pub fn because(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }
}

/// The condition of a type, or null.
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    conditions.iter().find(|condition| condition["type"] == kind).unwrap_or(&Value::Null)
}

/// `None` for a condition that is absent, or whose status is not one of the API's three.
pub fn status_of(condition: &Value) -> Option<ConditionStatus> {
    ConditionStatus::parse(meta::str_at(condition, &["status"]))
}

pub fn is_true(condition: &Value) -> bool {
    status_of(condition) == Some(ConditionStatus::True)
}
