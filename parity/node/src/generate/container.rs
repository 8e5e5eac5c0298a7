//! Seeded containers: commands, environment, probes, hooks, security contexts and resources.

use serde_json::{Value, json};
use xebec_cluster::images::BUSYBOX_IMAGE;

use super::Generator;

const INIT_SCRIPT: &str = "echo $NAME start >>/journal/log; echo done >/dev/termination-log";
/// Probes succeed while the container's files in `/journal` exist. SIGUSR1 and SIGUSR2 make it succeed and fail.
const SERVER_SCRIPT: &str = "trap 'echo $NAME stop >>/journal/log; exit 0' TERM
trap 'echo bye >/dev/termination-log; exit 0' USR1
trap 'echo failing; exit 3' USR2
touch /journal/$NAME.readinessProbe /journal/$NAME.livenessProbe /journal/$NAME.startupProbe
httpd -f -p $(PORT) -h /journal &
echo $NAME start >>/journal/log
sleep 86400 & wait";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Init,
    Sidecar,
    Main,
}

impl Generator<'_> {
    pub(super) fn container(&mut self, role: Role, index: u8) -> Value {
        let (prefix, script) = match role {
            Role::Init => ("init", INIT_SCRIPT),
            Role::Sidecar => ("sidecar", SERVER_SCRIPT),
            Role::Main => ("main", SERVER_SCRIPT),
        };
        let name = format!("{prefix}-{}", char::from(b'a' + index));
        self.next_port += 1;

        let mut container = json!({
            "name": name,
            "image": BUSYBOX_IMAGE,
            "command": ["sh", "-c", script],
            "env": self.environment(&name),
            "volumeMounts": self.mounts(),
            "securityContext": self.security(),
            "resources": self.resources(),
        });
        let source = json!({"name": self.target.name});
        let fields = json!({
            "args": [["sh", "$(NAME)", "$$(NAME)", "$(UNDEFINED)"]],
            "envFrom": [[{"configMapRef": source}], [{"prefix": "S_", "secretRef": source}]],
            "workingDir": ["/tmp"],
            "stdin": [true],
            "terminationMessagePolicy": ["FallbackToLogsOnError"],
        });
        self.vary(&mut container, 20, &fields);

        match role {
            Role::Init => return container,
            Role::Sidecar => container["restartPolicy"] = json!("Always"),
            Role::Main if self.rng.percent(8) => {
                container["restartPolicy"] = json!("Never");
                container["restartPolicyRules"] =
                    json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [3]}}]);
            }
            Role::Main => {}
        }
        self.add_probes_and_hooks(&mut container, &name);
        container
    }

    fn environment(&mut self, name: &str) -> Vec<Value> {
        let field = |path: &str| json!({"fieldRef": {"fieldPath": path}});
        let key = json!({"name": self.target.name, "key": "key"});
        let optional = json!([
            {"name": "EXPANDED", "value": "$(NAME) $$(NAME) $(LATER) $(KUBERNETES_SERVICE_HOST)"},
            {"name": "LATER", "value": ""},
            {"name": "key", "value": "overrides envFrom"},
            {"name": "POD_IPS", "valueFrom": field("status.podIPs")},
            {"name": "HOST_IP", "valueFrom": field("status.hostIP")},
            {"name": "POD_UID", "valueFrom": field("metadata.uid")},
            {"name": "LABEL", "valueFrom": field("metadata.labels['app']")},
            {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
            {"name": "MEMORY", "valueFrom": {"resourceFieldRef": {"resource": "requests.memory", "divisor": "1M"}}},
            {"name": "CONFIG", "valueFrom": {"configMapKeyRef": key}},
            {"name": "SECRET", "valueFrom": {"secretKeyRef": key}},
            {"name": "ABSENT", "valueFrom": {"secretKeyRef": {"name": "absent", "key": "key", "optional": true}}},
        ]);

        let mut variables =
            vec![json!({"name": "NAME", "value": name}), json!({"name": "PORT", "value": self.next_port.to_string()})];
        variables.extend(self.some_of(20, &optional));
        if self.rng.percent(2) {
            variables.push(json!({"name": "MISSING", "valueFrom": {"configMapKeyRef": {"name": self.target.name, "key": "missing"}}}));
        }
        variables
    }

    fn security(&mut self) -> Value {
        let mut context = json!({});
        let fields = json!({
            "runAsUser": [0, 1001],
            "runAsGroup": [3001],
            "readOnlyRootFilesystem": [true],
            "allowPrivilegeEscalation": [false, true],
            "capabilities": [{"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}, {"drop": ["NET_RAW"]}],
            "seccompProfile": [{"type": "RuntimeDefault"}, {"type": "Unconfined"}],
        });
        self.vary(&mut context, 15, &fields);
        self.vary(&mut context, 3, &json!({"runAsNonRoot": [true]}));
        context
    }

    fn resources(&mut self) -> Value {
        if self.is_guaranteed {
            return json!({"limits": {"cpu": "50m", "memory": "64Mi"}});
        }
        let choices = [
            json!({}),
            json!({}),
            json!({"requests": {"cpu": "3m", "memory": "48Mi"}}),
            json!({"requests": {"cpu": "1m"}, "limits": {"memory": "100M"}}),
            json!({"requests": {"cpu": "5m", "memory": "16Mi"}, "limits": {"cpu": "1500m", "memory": "64Mi"}}),
        ];
        self.rng.pick(&choices).clone()
    }

    fn add_probes_and_hooks(&mut self, container: &mut Value, name: &str) {
        container["ports"] = json!([{"name": name, "containerPort": self.next_port}]);
        for (kind, failures) in [("startupProbe", 60), ("readinessProbe", 2), ("livenessProbe", 3)] {
            if !self.rng.percent(25) {
                continue;
            }

            let mut probe = json!({"initialDelaySeconds": 2, "periodSeconds": 3, "timeoutSeconds": 30, "failureThreshold": failures});
            match self.rng.below(8) {
                0 => probe["exec"] = json!({"command": ["test", "-e", format!("/journal/$(NAME).{kind}")]}),
                1 | 2 => probe["tcpSocket"] = json!({"port": self.next_port}),
                _ => probe["httpGet"] = json!({"port": name, "path": format!("/{name}.{kind}")}),
            }
            container[kind] = probe;
        }

        // postStart races with the container's own command, so it has its own name in the journal.
        let writing = |line: &str| json!({"exec": {"command": ["sh", "-c", format!("echo {line} >>/journal/log")]}});
        let hooks = json!({"postStart": [writing("$NAME-hook postStart")], "preStop": [writing("$NAME preStop"), {"sleep": {"seconds": 1}}]});
        container["lifecycle"] = json!({});
        self.vary(&mut container["lifecycle"], 25, &hooks);
    }
}
