//! `xebec status` runs on the masters in turn while they are slow. It may name the slowness, and nothing else.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Deserializer, Value};
use tokio_util::sync::CancellationToken;
use xebec_machine::process;

use super::record::SharedRecord;
use crate::installed::cluster::{Cluster, words};

/// The command runs within its master's share of a core, so it must leave most of that to the master.
const PAUSE: Duration = Duration::from_secs(15);
/// The check whose findings name slow disks and links.
const HARDWARE: &str = "hardware";

pub(super) fn keep_asking(cluster: &Cluster, record: &SharedRecord, stop: &CancellationToken) {
    for master in cluster.hosts.iter().cycle() {
        let is_stopped = process::wait_for(PAUSE, "the run's end", || Ok(stop.is_cancelled().then_some(()))).is_ok();
        if is_stopped {
            return;
        }

        let findings = cluster.run(master, &words("status -o json")).and_then(|ended| findings(&ended.output));
        let findings = findings.unwrap_or_else(|error| vec![(String::new(), format!("{error:#}"))]);

        let mut alarms = Vec::new();
        for (check, message) in findings {
            record.report(&format!("on {}: {message}", master.name));
            if check != HARDWARE {
                alarms.push(message);
            }
        }
        record.lock().statuses.push(alarms);
    }
}

/// The check and the message of each finding and each consequence. `output` has both streams.
fn findings(output: &str) -> Result<Vec<(String, String)>> {
    let start = output.find('{').with_context(|| format!("`xebec status` printed no JSON: {output}"))?;
    let status = Deserializer::from_str(&output[start..]).into_iter::<Value>().next().context("no JSON")??;

    let causes = status["findings"].as_array().context("`xebec status` printed no list of findings")?;
    let consequences = causes.iter().filter_map(|cause| cause["consequences"].as_array()).flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Ok(causes.iter().chain(consequences).map(|finding| (text(&finding["check"]), text(&finding["message"]))).collect())
}

#[cfg(test)]
mod tests {
    use super::findings;

    #[test]
    fn a_consequence_of_the_slowness_is_a_finding_of_its_own() {
        let output = r#"warning: early
            {"findings": [{"check": "hardware", "message": "slow", "consequences": [{"check": "nodes", "message": "down"}]}]}
            xebec: degraded"#;

        let checks: Vec<String> = findings(output).unwrap().into_iter().map(|(check, _)| check).collect();

        assert_eq!(checks, ["hardware", "nodes"]);
        assert!(findings("xebec: no such file").is_err());
    }
}
