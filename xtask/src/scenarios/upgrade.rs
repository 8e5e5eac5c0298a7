//! `cargo xtask upgrade`: a cluster of the last release takes this build, goes to the newest Kubernetes version and back, and returns
//! to the last release, with the commands of the manual.
//!
//! One master is killed or cut off during each command, and between some. A command that this stops is run again, as by an operator.
//! After each step every master must serve the expected version and have all acknowledged writes, every container must still be the
//! same process, new pods must start, and the [ledger](super::upgrade_ledger) must have its data and its isolation.
//! In the end the masters take this build again, for the sake of the [journal](super::upgrade_journal).

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};

use super::{
    compaction,
    faults::{FaultFlags, Faults},
    poll::Polls,
    testbed::{STEP_MAX, Testbed, join_commands},
    upgrade_journal,
    upgrade_ledger::Ledger,
    writer::Writer,
};
use crate::{build, lifecycle::hosts::Host, wait};

/// The Kubernetes version that every release serves, and the newest of this build.
const OLDEST_VERSION: &str = "1.35";
const NEWEST_VERSION: &str = "1.37";
/// Roughly how long the commands take, so that a fault can meet any of their steps.
const RESTARTS_TIME: Duration = Duration::from_secs(40);
const VERSION_CHANGE_TIME: Duration = Duration::from_secs(2);
/// A fault may take the quorum while another master restarts, so this is above a failover's time.
const WRITE_GAP_MAX: Duration = Duration::from_secs(60);
/// Of the guestbook's front end and of the StatefulSet, as their manifests have it.
const FIRST_REPLICAS: u32 = 3;

const ROLLED_OUT: &str = "kubectl rollout status deployment,statefulset,daemonset --timeout=2m";
/// From containerd itself, since a pod's status may lag.
const RUNNING_TASKS: &str = r#"ctr --namespace k8s.io tasks list >tasks; awk '$3 == "RUNNING" {print $1, $2}' tasks"#;
/// Where the last release serves the objects that were created in `v1`.
const NEWER_OBJECTS: [&str; 3] = [
    "/apis/certificates.k8s.io/v1beta1/clustertrustbundles/newer",
    "/apis/resource.k8s.io/v1alpha3/devicetaintrules/newer",
    "/apis/admissionregistration.k8s.io/v1beta1/mutatingadmissionpolicies/newer",
];

struct Upgrade<'a> {
    testbed: &'a Testbed,
    /// The first is the operator's.
    masters: &'a [Arc<Host>],
    node: &'a Host,
    writer: &'a Writer,
    previous: PathBuf,
    current: PathBuf,
    faults: Faults,
    /// The ID and PID of each container that must go on running.
    containers: BTreeSet<String>,
    ledger: Ledger<'a>,
    replicas: u32,
    /// They fail the run at its end, so that they hide no other finding.
    failed_visits: Vec<String>,
}

pub fn run(testbed: &mut Testbed, previous: &Path, faults: &FaultFlags) -> Result<()> {
    compaction::install_etcdctl()?;
    let faults = Faults::new(faults);
    let previous = copy_package(testbed, previous, "xebec-previous")?;
    let current = copy_package(testbed, &testbed.xebec, "xebec-current")?;

    let masters = [testbed.boot("m1", 11)?, testbed.boot("m2", 12)?, testbed.boot("m3", 13)?];
    let node = testbed.boot_with_containerd("n1", 21)?;
    let client = testbed.boot("client", 2)?;
    create_cluster(&masters, &node, &previous)?;

    let writer = Writer::new(client, &masters)?;
    let mut upgrade = Upgrade {
        testbed,
        masters: &masters,
        node: &node,
        writer: &writer,
        previous,
        current,
        faults,
        containers: BTreeSet::new(),
        ledger: Ledger::deploy(&masters[0])?,
        replicas: FIRST_REPLICAS,
        failed_visits: Vec::new(),
    };
    upgrade.deploy()?;

    let mut recorded = 0;
    let writes = Polls::during(&writer.host, &writer.command, || {
        let newer_containers = upgrade.go_forward()?;
        recorded = upgrade_journal::change(&masters, &writer)?;
        upgrade.go_back(&newer_containers)
    })?;
    upgrade.check_last_release(writes.longest_gap)?;
    upgrade.go_forward_again(recorded)?;
    upgrade.finish(writes.longest_gap)
}

/// A build during the run cannot replace the copy, and the hosts share it by hard links.
pub(super) fn copy_package(testbed: &Testbed, binary: &Path, name: &str) -> Result<PathBuf> {
    let copy = testbed.dir.join(name);
    fs::create_dir_all(&testbed.dir)?;
    fs::copy(binary, &copy).with_context(|| format!("failed to copy {}", binary.display()))?;
    Ok(copy)
}

/// Replaces the host's program as a package does, without restarting anything.
pub(super) fn install(host: &Host, package: &Path) -> Result<()> {
    let program = host.dir.join("xebec");
    let staged = program.with_added_extension("new");
    fs::hard_link(package, &staged)?;
    fs::rename(staged, &program)?;

    host.script(&format!("ln -sf {program:?} /usr/local/bin/xebec")).map(drop)
}

pub(super) fn create_cluster(masters: &[Arc<Host>; 3], node: &Arc<Host>, package: &Path) -> Result<()> {
    for host in masters.iter().chain([node]) {
        install(host, package)?;
    }

    let printed = masters[0].script("xebec init")?;
    node.configure_node()?;
    for (host, join) in [&masters[1], &masters[2], node].into_iter().zip(join_commands(&printed)?) {
        host.script(join)?;
    }
    Ok(())
}

/// The steps.
impl Upgrade<'_> {
    fn deploy(&mut self) -> Result<()> {
        let operator = &self.masters[0];
        let guestbook = build::root().join("examples/guestbook");
        fs::write(operator.dir.join("lib/workloads.yaml"), include_str!("upgrade-workloads.yaml"))?;
        operator.script(&format!("kubectl apply -f {guestbook:?} -f workloads.yaml"))?;
        operator.eventually(ROLLED_OUT)?;

        self.writer.host.eventually(&self.visit("?message=signed"))?;
        self.containers = self.running_containers()?;
        self.testbed.report(&format!("the last release serves the guestbook:\n{}", self.wait_until_healthy()?));
        Ok(())
    }

    /// Returns the containers of the pod that needs the newest version.
    fn go_forward(&mut self) -> Result<BTreeSet<String>> {
        let raise = format!("xebec upgrade --kubernetes {NEWEST_VERSION}");
        let first_version = self.served_by(&self.masters[0])?;
        let lacks_newest = first_version != NEWEST_VERSION;

        self.masters.iter().try_for_each(|master| install(master, &self.current))?;
        self.run_under_fault("xebec upgrade", RESTARTS_TIME)?;
        if lacks_newest {
            self.require_output(&raise, "node n1 supports at most")?;
        }
        self.suffer_fault()?;
        self.check("the masters run this build", &first_version)?;

        self.restart_node(&self.current)?;
        self.check("the node runs this build", &first_version)?;

        if lacks_newest {
            self.require_output(&format!("{raise} --dry-run"), "nothing was changed")?;
            self.run_under_fault(&raise, VERSION_CHANGE_TIME)?;
            self.require_output(&format!("{:?} upgrade --dry-run", self.previous), "refused.*the Kubernetes version")?;
        }
        let newer_containers = self.create_newer_objects()?;
        self.suffer_fault()?;
        self.check("the version is the newest", NEWEST_VERSION)?;
        Ok(newer_containers)
    }

    fn go_back(&mut self, newer_containers: &BTreeSet<String>) -> Result<()> {
        let lower = format!("xebec upgrade --kubernetes {OLDEST_VERSION}");

        self.require_output(&format!("{lower} --dry-run"), "Pod default/newer uses")?;
        self.run_under_fault(&lower, VERSION_CHANGE_TIME)?;
        self.check("the version is lowered", OLDEST_VERSION)?;

        self.delete_newer_pod(newer_containers)?;
        self.restart_node(&self.previous)?;
        self.suffer_fault()?;
        self.check("the node runs the last release", OLDEST_VERSION)?;

        self.masters.iter().try_for_each(|master| install(master, &self.previous))?;
        self.run_under_fault("xebec upgrade", RESTARTS_TIME)?;
        self.check("the masters run the last release", OLDEST_VERSION)
    }

    fn check_last_release(&mut self, longest_write_gap: Duration) -> Result<()> {
        for master in self.masters {
            self.writer.require_all_on(master)?;
            for path in NEWER_OBJECTS {
                self.writer.get(master, path)?;
            }
        }

        self.masters[0].script("kubectl delete pod -l tier=backend")?;
        self.writer.host.eventually(&self.visit(""))?;
        self.containers = self.running_containers()?;
        self.testbed.report(&format!(
            "the last release reads the newer objects, and a new pod has the old volume; writes paused for at most {longest_write_gap:.1?}"
        ));
        Ok(())
    }

    fn finish(&self, longest_write_gap: Duration) -> Result<()> {
        for host in self.masters.iter().map(Arc::as_ref).chain([self.node]) {
            host.script("! grep panicked /var/lib/xebec/*.log")?;
        }
        ensure!(longest_write_gap <= WRITE_GAP_MAX, "no write was acknowledged for {longest_write_gap:.1?}");
        ensure!(self.failed_visits.is_empty(), "the guestbook failed:\n{}", self.failed_visits.join("\n"));
        Ok(())
    }

    /// `recorded` is the revision of a change from before the way back.
    fn go_forward_again(&mut self, recorded: i64) -> Result<()> {
        let compacted = upgrade_journal::change_and_compact(&self.masters[0])?;
        self.masters.iter().try_for_each(|master| install(master, &self.current))?;
        self.run_command("xebec upgrade")?;

        let printed = upgrade_journal::check(self.masters, self.writer, recorded, compacted)?;
        self.testbed.report(&format!("the masters run this build again, with their history:\n{printed}"));

        // A cluster of a release that serves the newest version has begun with it, and so was not raised yet.
        self.restart_node(&self.current)?;
        self.check("the node runs this build again", OLDEST_VERSION)?;
        self.run_under_fault(&format!("xebec upgrade --kubernetes {NEWEST_VERSION}"), VERSION_CHANGE_TIME)?;
        self.check("the version is raised", NEWEST_VERSION)
    }

    /// The guestbook is not visited meanwhile: its front end needs DNS, which pauses with the only node's agent.
    fn restart_node(&self, package: &Path) -> Result<()> {
        install(self.node, package)?;
        self.node.stop_service("node")?;
        self.node.start_service("node")
    }

    fn create_newer_objects(&self) -> Result<BTreeSet<String>> {
        let operator = &self.masters[0];
        let ca = serde_json::to_string(&(operator.script("cat /etc/xebec/pki/ca.crt")? + "\n"))?;
        let objects = include_str!("upgrade-newer-objects.yaml").replace("TRUST_BUNDLE", &ca);
        fs::write(operator.dir.join("lib/newer.yaml"), objects)?;

        operator.eventually("rm -rf .kube/cache; kubectl apply --validate=false -f newer.yaml")?;
        operator.eventually("kubectl exec newer -- grep -q CERTIFICATE /trust/ca.pem")?;
        Ok(&self.running_containers()? - &self.containers)
    }

    /// The last release's agent would reject it.
    fn delete_newer_pod(&mut self, containers: &BTreeSet<String>) -> Result<()> {
        self.masters[0].eventually("kubectl delete pod newer --ignore-not-found")?;
        wait::until("the deleted pod has stopped", STEP_MAX, || {
            self.running_containers()?.is_disjoint(containers).then_some(()).context("it still runs")
        })?;

        self.containers = &self.containers - containers;
        Ok(())
    }
}

/// The faults and the checks.
impl Upgrade<'_> {
    fn run_under_fault(&mut self, command: &str, usual_time: Duration) -> Result<()> {
        let masters = self.masters;
        let Some(fault) = self.faults.draw(masters.len(), usual_time) else {
            self.testbed.report(&format!("$ {command}"));
            return self.while_visited(|this| this.run_command(command));
        };

        self.testbed.report(&format!("$ {command}    # {fault}"));
        self.while_visited(|this| {
            let (attempt, injected) = thread::scope(|scope| {
                let injection = scope.spawn(move || fault.inject_and_heal(masters));
                (this.run_command(command), injection.join())
            });
            injected.ok().context("the fault's thread panicked")??;
            this.wait_until_healthy()?;

            let Err(error) = attempt else { return Ok(()) };
            this.testbed.report(&format!("{error:#}\n$ {command}"));
            wait::until("the command succeeds without a fault", STEP_MAX, || this.run_command(command))
        })
    }

    fn run_command(&self, command: &str) -> Result<()> {
        self.testbed.report(&self.masters[0].script(command)?);
        Ok(())
    }

    /// A fault while no command runs.
    fn suffer_fault(&mut self) -> Result<()> {
        let Some(fault) = self.faults.draw(self.masters.len(), Duration::ZERO) else { return Ok(()) };
        self.testbed.report(&fault.to_string());
        self.while_visited(|this| fault.inject_and_heal(this.masters))
    }

    fn while_visited(&mut self, work: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let this = &*self;
        let visits = Polls::during(&this.writer.host, &this.visit(""), || work(this))?;

        if let Err(error) = visits.require_no_failure() {
            self.failed_visits.push(error.to_string());
        }
        Ok(())
    }

    fn visit(&self, query: &str) -> String {
        format!("curl -sSf -m 10 {}:30080/cgi-bin/guestbook{query} | grep -q '<li>signed'", self.node.address)
    }

    /// `expected` is a pattern of grep. The command may succeed or refuse.
    fn require_output(&self, command: &str, expected: &str) -> Result<()> {
        let check = format!("{command} >output 2>&1 || true; cat output; grep -q '{expected}' output");
        self.testbed.report(&format!("$ {command}\n{}", self.masters[0].eventually(&check)?));
        Ok(())
    }

    fn wait_until_healthy(&self) -> Result<String> {
        self.masters[0].eventually("xebec status")
    }

    fn running_containers(&self) -> Result<BTreeSet<String>> {
        let running: BTreeSet<_> = self.node.script(RUNNING_TASKS)?.lines().map(str::to_owned).collect();
        ensure!(!running.is_empty(), "containerd lists no running container");
        Ok(running)
    }

    fn served_by(&self, master: &Host) -> Result<String> {
        let version = self.writer.get(master, "/version")?;
        Ok(format!("1.{}", version["minor"].as_str().unwrap_or_default()))
    }

    fn check(&mut self, step: &str, version: &str) -> Result<()> {
        let status = self.wait_until_healthy()?;
        let mut writes = 0;
        for master in self.masters {
            let served = self.served_by(master)?;
            ensure!(served == version, "{step}, but {} serves Kubernetes {served}", master.name);
            writes = self.writer.require_all_on(master).context(step.to_owned())?;
        }

        // New pods need the controllers, the scheduler and the agent, which has then also seen the old ones.
        self.replicas += 1;
        let scale = format!("kubectl scale deployment/frontend statefulset/database --replicas={}", self.replicas);
        self.masters[0].eventually(&format!("{scale}; {ROLLED_OUT}"))?;

        let running = self.running_containers()?;
        let gone = &self.containers - &running;
        ensure!(gone.is_empty(), "{step}, but containers have stopped or restarted: {gone:?}");

        let kept = self.containers.len();
        let ledger = self.ledger.check().context(step.to_owned())?;
        self.containers = self.running_containers()?;
        self.testbed.report(&format!(
            "{step}: Kubernetes {version}; all {writes} acknowledged writes are on each master; none of {kept} containers restarted; {ledger}\n{status}"
        ));
        Ok(())
    }
}
