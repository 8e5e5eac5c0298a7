//! Features of pods that need cgroup v2, a recent kernel or runtime, or settings of the whole machine.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{
    Guest,
    master::{Master, image},
};

/// Huge pages, swap, and a directory with a mount below it.
pub const SETUP: &str = "sysctl vm.nr_hugepages=16
fallocate -l 256M /swap; chmod 600 /swap; mkswap /swap; swapon /swap
mkdir -p /srv/outer/inner; mount -t tmpfs tmpfs /srv/outer/inner";
pub const NODE_FLAGS: [&str; 3] = ["cpu-manager-policy=static", "reserved-cpus=0", "memory-swap-behavior=LimitedSwap"];

/// A pod whose `script` prints `expected`.
struct Feature {
    name: &'static str,
    spec: Value,
    container: Value,
    script: &'static str,
    expected: &'static str,
}

pub fn run(master: &Master, guest: &Guest) -> Result<()> {
    let is_runtime_old = master.field("node/vm", ".status.nodeInfo.containerRuntimeVersion")?.contains("://1.");
    let of_kernel = of_kernel().map(|feature| (feature, true));
    let of_runtime = of_runtime().map(|feature| (feature, !is_runtime_old));

    let features: Vec<_> = of_kernel.into_iter().chain(of_runtime).collect();
    features.iter().try_for_each(|(feature, _)| feature.start(master))?;

    let mut failed = Vec::new();
    for (feature, is_supported) in features {
        match feature.check(master, is_supported) {
            Ok(seen) => println!("{}: {seen}", feature.name),
            Err(error) => {
                println!("{} failed: {error:#}", feature.name);
                failed.push(feature.name);
            }
        }
        master.kubectl(&["delete", "pod", feature.name, "--timeout=5m"], "")?;
    }
    ensure!(failed.is_empty(), "features failed: {failed:?}");

    let settings = guest.run("sysctl -n vm.overcommit_memory kernel.panic kernel.panic_on_oops | xargs")?;
    ensure!(settings == "1 10 1", "the kernel's settings are {settings}");
    println!("the kernel has a kubelet's settings");
    Ok(())
}

impl Feature {
    fn start(&self, master: &Master) -> Result<()> {
        let mut spec = self.spec.clone();
        spec["restartPolicy"] = json!("Never");
        master.create_pod(self.name, spec, self.container.clone(), self.script)
    }

    fn check(&self, master: &Master, is_supported: bool) -> Result<String> {
        let status = master.wait_ended(self.name)?;
        if !is_supported {
            ensure!(status["message"].is_string(), "the runtime lacks it, and the pod was not rejected: {status}");
            return Ok(format!("rejected with {}", status["message"]));
        }

        let log = master.kubectl(&["logs", self.name], "").unwrap_or_default();
        let printed = log.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(printed == self.expected, "it printed `{printed}`, not `{}`: {status}", self.expected);
        Ok(printed)
    }
}

fn mounts() -> Value {
    json!([{"name": "v", "mountPath": "/v"}])
}

fn of_kernel() -> [Feature; 3] {
    [
        Feature {
            name: "huge-pages",
            spec: json!({"volumes": [{"name": "v", "emptyDir": {"medium": "HugePages"}}]}),
            container: json!({"resources": {"limits": {"hugepages-2Mi": "4Mi", "memory": "64Mi"}}, "volumeMounts": mounts()}),
            // By default containerd sets no such limit; the pod's cgroup has it.
            script: "grep -o '/v hugetlbfs' /proc/mounts; for i in 1 2 3; do fallocate -l 2097152 /v/$i 2>/dev/null && echo $i; done",
            expected: "/v hugetlbfs 1 2",
        },
        Feature {
            name: "swap-and-oom-group",
            spec: json!({}),
            container: json!({"resources": {"requests": {"memory": "64Mi"}, "limits": {"memory": "128Mi"}}}),
            script: "cd /sys/fs/cgroup; echo $(($(cat memory.swap.max) >> 20)) MiB; cat memory.oom.group",
            expected: "8 MiB 1",
        },
        Feature {
            name: "exclusive-cpu-without-swap",
            spec: json!({}),
            container: json!({"resources": {"limits": {"cpu": "1", "memory": "64Mi"}}}),
            script: "cd /sys/fs/cgroup; cat cpuset.cpus.effective memory.swap.max",
            expected: "1 0",
        },
    ]
}

/// These need containerd 2.1.
fn of_runtime() -> [Feature; 4] {
    [
        Feature {
            name: "user-namespace",
            spec: json!({"hostUsers": false, "volumes": [{"name": "v", "emptyDir": {}}]}),
            container: json!({"volumeMounts": mounts()}),
            script: "awk '$2 >= 65536 { print $1, $3 }' /proc/self/uid_map; cp /var/run/secrets/*/*/namespace /v; cat /v/namespace",
            expected: "0 65536 default",
        },
        Feature {
            name: "image-volume",
            spec: json!({"volumes": [{"name": "v", "image": {"reference": image()}}]}),
            container: json!({"volumeMounts": mounts()}),
            script: "ls /v/etc/passwd; touch /v/new 2>&1 | grep -o Read-only",
            expected: "/v/etc/passwd Read-only",
        },
        Feature {
            name: "strict-groups",
            spec: json!({"securityContext": {"runAsUser": 0, "runAsGroup": 3000, "supplementalGroups": [4000], "supplementalGroupsPolicy": "Strict"}}),
            container: json!({}),
            script: "id -G",
            expected: "3000 4000",
        },
        Feature {
            name: "recursive-read-only",
            spec: json!({"volumes": [{"name": "v", "hostPath": {"path": "/srv/outer"}}]}),
            container: json!({"volumeMounts": [{"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "Enabled"}]}),
            script: "grep -o '/v/inner tmpfs' /proc/mounts; touch /v/inner/new 2>&1 | grep -o Read-only",
            expected: "/v/inner tmpfs Read-only",
        },
    ]
}
