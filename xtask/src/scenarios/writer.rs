//! A client that creates Secrets through any master, and the check that each master has those that were acknowledged.

use std::{collections::BTreeSet, fs, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::lifecycle::hosts::Host;

const CURL: &str = "curl -sSf --cacert ca.crt --cert admin.crt --key admin.key";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// The content of every Secret, in base64.
const CONTENT: &str = "Y29udGVudA==";

pub struct Writer {
    pub host: Arc<Host>,
    /// Tries the masters in a random order until one acknowledges a Secret, and notes its name.
    pub command: String,
}

impl Writer {
    /// Gives `host` the administrator's certificate of the first master.
    pub fn new(host: Arc<Host>, masters: &[Arc<Host>]) -> Result<Self> {
        masters[0].script(&format!("cd /etc/xebec/pki; cp ca.crt admin.crt admin.key {:?}", host.dir.join("lib")))?;

        let servers = masters.iter().map(|master| master.address.as_str()).collect::<Vec<_>>().join(" ");
        let command = format!(
            r#"for server in $(shuf -e {servers}); do
                   name=write-$(date +%s%N)
                   {CURL} -m 3 -o /dev/null -H 'Content-Type: application/yaml' https://$server:6443{SECRETS} \
                       -d "{{metadata: {{name: $name}}, data: {{key: '{CONTENT}'}}}}" || continue
                   echo $name >>acknowledged; exit 0
               done; exit 1"#
        );
        Ok(Self { host, command })
    }

    pub fn get(&self, master: &Host, path: &str) -> Result<Value> {
        let body = self.host.eventually(&format!("{CURL} -m 30 https://{}:6443{path}", master.address))?;
        serde_json::from_str(&body).with_context(|| format!("{path} of {} is not JSON", master.name))
    }

    /// Returns the number of writes that had been acknowledged.
    pub fn require_all_on(&self, master: &Host) -> Result<usize> {
        let acknowledged = fs::read_to_string(self.host.dir.join("lib/acknowledged"))?;
        let lost = lost(&acknowledged, &self.get(master, SECRETS)?);

        ensure!(lost.is_empty(), "{} lacks {} acknowledged writes, such as {}", master.name, lost.len(), lost[0]);
        Ok(acknowledged.lines().count())
    }
}

fn lost<'a>(acknowledged: &'a str, list: &Value) -> Vec<&'a str> {
    let intact = list["items"].as_array().into_iter().flatten().filter(|secret| secret["data"]["key"] == CONTENT);
    let intact: BTreeSet<_> = intact.filter_map(|secret| secret["metadata"]["name"].as_str()).collect();
    acknowledged.lines().filter(|name| !intact.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_write_is_lost_if_it_is_missing_or_has_other_content() {
        let secret = |name: &str, content: &str| json!({"metadata": {"name": name}, "data": {"key": content}});
        let list =
            json!({"items": [secret("kept", CONTENT), secret("changed", ""), secret("unacknowledged", CONTENT)]});

        assert_eq!(lost("kept\nchanged\nmissing\n", &list), ["changed", "missing"]);
    }
}
