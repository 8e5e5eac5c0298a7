//! What lists and trees need of a pod: far less than the object, so that all pods of a large cluster fit in memory.

use jiff::Timestamp;
use serde_json::Value;
use xebec_api::{
    meta, pod_resources,
    typed::enums::{ConditionStatus, PodConditionType, PodPhase, RestartPolicy},
};

use super::{
    health::{Health, State, condition, is_true, status_of},
    text::{plain, timestamp},
    usage::Amounts,
};

/// Time that a pod may take to become ready before it needs attention, in seconds.
const START_SECONDS_MAX: i64 = 120;

#[derive(Clone, Debug)]
pub struct PodSummary {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The uid of its controller, or nothing.
    pub owner: String,
    pub node: String,
    pub created: Option<Timestamp>,
    /// `None` while it is ready.
    pub unready_since: Option<Timestamp>,
    /// Whether it has succeeded or failed, and so holds no resources.
    pub is_finished: bool,
    pub requests: Amounts,
    pub containers: Vec<ContainerSummary>,
    state: State,
}

#[derive(Clone, Debug)]
pub struct ContainerSummary {
    pub name: String,
    pub image: String,
    /// Whether it runs to its end before the others start; a sidecar does not.
    pub is_init: bool,
    pub is_ready: bool,
    pub restarts: i64,
    pub state: State,
}

impl PodSummary {
    pub fn new(pod: &Value) -> Self {
        let containers: Vec<_> = containers(pod).map(|container| container.summary()).collect();
        let phase = meta::str_at(pod, &["status", "phase"]);
        Self {
            namespace: meta::namespace(pod).to_owned(),
            name: meta::name(pod).to_owned(),
            uid: meta::uid(pod).to_owned(),
            owner: meta::controller_of(pod).map(|owner| owner.uid.to_owned()).unwrap_or_default(),
            node: meta::str_at(pod, &["spec", "nodeName"]).to_owned(),
            created: timestamp(&pod["metadata"]["creationTimestamp"]),
            unready_since: unready_since(pod),
            is_finished: PodPhase::parse(phase).is_some_and(PodPhase::is_terminal),
            requests: Amounts::of(&pod_resources::of_pod(pod, "requests")),
            state: state(pod, phase, &containers),
            containers,
        }
    }

    /// Of the text whose length the pod's writer decides.
    pub fn free_text_bytes(&self) -> usize {
        let of_state = |state: &State| state.word.len() + state.detail.len();
        let of_container = |one: &ContainerSummary| one.name.len() + one.image.len() + of_state(&one.state);
        self.owner.len() + of_state(&self.state) + self.containers.iter().map(of_container).sum::<usize>()
    }

    /// A pod that is still on its way long after its creation needs attention.
    pub fn health(&self, now: Timestamp) -> Health {
        let is_late = self.created.is_some_and(|created| now.as_second() - created.as_second() > START_SECONDS_MAX);
        match self.state.health {
            Health::Progressing if is_late && self.state.word != "Terminating" => Health::Warning,
            health => health,
        }
    }

    pub fn state(&self, now: Timestamp) -> State {
        State { health: self.health(now), ..self.state.clone() }
    }

    /// As kubectl's READY column.
    pub fn ready(&self) -> String {
        let counted = || self.containers.iter().filter(|container| !container.is_init);
        format!("{}/{}", counted().filter(|container| container.is_ready).count(), counted().count())
    }

    pub fn restarts(&self) -> i64 {
        self.containers.iter().map(|container| container.restarts).sum()
    }
}

/// A pod that no node has taken has no Ready condition.
fn unready_since(pod: &Value) -> Option<Timestamp> {
    let ready = condition(pod, PodConditionType::Ready.as_str());
    if is_true(ready) {
        return None;
    }
    timestamp(&ready["lastTransitionTime"]).or_else(|| timestamp(&pod["metadata"]["creationTimestamp"]))
}

/// A container's spec, and its status or null.
#[derive(Clone, Copy)]
pub struct Container<'a> {
    pub spec: &'a Value,
    pub status: &'a Value,
    /// `init`, `sidecar`, `ephemeral`, or nothing.
    pub role: &'static str,
}

/// A pod's containers in the order in which they start.
pub fn containers(pod: &Value) -> impl Iterator<Item = Container<'_>> {
    let lists = [
        ("initContainers", "initContainerStatuses", "init"),
        ("containers", "containerStatuses", ""),
        ("ephemeralContainers", "ephemeralContainerStatuses", "ephemeral"),
    ];
    lists.into_iter().flat_map(move |(specs, statuses, role)| {
        meta::list_at(pod, &["spec", specs]).iter().map(move |spec| {
            let status = meta::list_at(pod, &["status", statuses]).iter().find(|status| status["name"] == spec["name"]);
            let role = if role == "init" && spec["restartPolicy"] == RestartPolicy::Always.as_str() {
                "sidecar"
            } else {
                role
            };
            Container { spec, status: status.unwrap_or(&Value::Null), role }
        })
    })
}

impl<'a> Container<'a> {
    pub fn name(&self) -> &'a str {
        meta::str_at(self.spec, &["name"])
    }

    pub fn summary(&self) -> ContainerSummary {
        ContainerSummary {
            name: self.name().to_owned(),
            image: meta::str_at(self.spec, &["image"]).to_owned(),
            is_init: matches!(self.role, "init" | "ephemeral"),
            is_ready: self.status["ready"] == true,
            restarts: self.status["restartCount"].as_i64().unwrap_or(0),
            state: self.state(),
        }
    }

    fn state(&self) -> State {
        let state = &self.status["state"];
        if state["running"].is_object() {
            let is_ready = self.status["ready"] == true || matches!(self.role, "init" | "ephemeral");
            return if is_ready {
                State::new(Health::Healthy, "Running")
            } else {
                State::new(Health::Progressing, "Not ready")
            };
        }
        if state["terminated"].is_object() {
            return termination(&state["terminated"]);
        }

        let reason = state["waiting"]["reason"].as_str().unwrap_or("Waiting");
        let health = Health::of_word(reason).min(Health::Progressing);
        State::new(health, reason).because(plain(&state["waiting"]["message"]))
    }
}

/// How a run of a container ended.
pub fn termination(terminated: &Value) -> State {
    let code = terminated["exitCode"].as_i64().unwrap_or(0);
    let (health, word) = if code == 0 { (Health::Neutral, "Completed") } else { (Health::Failed, "Error") };
    let detail = match terminated["message"].as_str() {
        Some(message) => format!("exit code {code}: {message}"),
        None => format!("exit code {code}"),
    };
    State::new(health, terminated["reason"].as_str().unwrap_or(word)).because(detail)
}

fn state(pod: &Value, phase: &str, containers: &[ContainerSummary]) -> State {
    let scheduled = condition(pod, PodConditionType::PodScheduled.as_str());
    let ready = condition(pod, PodConditionType::Ready.as_str());
    let worst = containers.iter().map(|container| &container.state).min_by_key(|state| state.health);

    match (PodPhase::parse(phase), pod["status"]["reason"].as_str(), worst) {
        _ if meta::deletion_timestamp(pod).is_some() => State::new(Health::Progressing, "Terminating"),
        (Some(PodPhase::Succeeded), ..) => State::new(Health::Neutral, "Completed"),
        (_, Some(reason), _) => State::new(Health::Failed, reason).because(plain(&pod["status"]["message"])),
        _ if status_of(scheduled) == Some(ConditionStatus::False) => {
            let reason = scheduled["reason"].as_str().unwrap_or("Pending");
            State::new(Health::of_word(reason).min(Health::Progressing), reason).because(plain(&scheduled["message"]))
        }
        (_, _, Some(worst)) if worst.health == Health::Failed => worst.clone(),
        (Some(PodPhase::Failed), ..) => State::new(Health::Failed, "Failed"),
        (Some(PodPhase::Running), ..) if is_true(ready) => State::new(Health::Healthy, "Running"),
        (Some(PodPhase::Running), ..) => State::new(Health::Progressing, "Not ready").because(plain(&ready["message"])),
        (_, _, Some(worst)) if worst.health == Health::Progressing && worst.word != "Waiting" => worst.clone(),
        _ => State::new(Health::Progressing, if phase.is_empty() { "Pending" } else { phase }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn state_after(seconds: i64, status: Value) -> (Health, String) {
        let metadata = json!({"creationTimestamp": "1970-01-01T00:00:00Z"});
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "a"}]}, "status": status});
        let state = PodSummary::new(&pod).state(Timestamp::from_second(seconds).unwrap());
        (state.health, state.word)
    }

    fn running(state: Value, ready: &str) -> Value {
        let statuses = json!([{"name": "a", "state": state, "ready": ready == "True"}]);
        json!({"phase": "Running", "containerStatuses": statuses, "conditions": [{"type": "Ready", "status": ready}]})
    }

    #[test]
    fn a_pods_state_is_its_most_urgent_fact() {
        let unschedulable = json!([{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]);
        for (status, health, word) in [
            (running(json!({"running": {}}), "True"), Health::Healthy, "Running"),
            (running(json!({"running": {}}), "False"), Health::Progressing, "Not ready"),
            (running(json!({"waiting": {"reason": "CrashLoopBackOff"}}), "False"), Health::Failed, "CrashLoopBackOff"),
            (
                running(json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}), "False"),
                Health::Failed,
                "OOMKilled",
            ),
            (json!({"phase": "Pending", "conditions": unschedulable}), Health::Warning, "Unschedulable"),
            (json!({"phase": "Failed", "reason": "Evicted"}), Health::Failed, "Evicted"),
            (json!({"phase": "Succeeded"}), Health::Neutral, "Completed"),
            (json!({"phase": "Pending"}), Health::Progressing, "Pending"),
        ] {
            assert_eq!(state_after(1, status), (health, word.to_owned()));
        }
    }

    #[test]
    fn a_pod_that_does_not_become_ready_needs_attention() {
        assert_eq!(state_after(START_SECONDS_MAX + 1, running(json!({"running": {}}), "False")).0, Health::Warning);
    }
}
