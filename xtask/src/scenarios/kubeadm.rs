//! `cargo xtask kubeadm`: the steps of `docs/migrate-from-kubeadm.md`, there and back, under running pods.

use std::{fs, sync::Arc};

use anyhow::{Result, ensure};

use super::{
    poll::Polls,
    stock_cluster::StockCluster,
    testbed::{Testbed, join_commands},
};
use crate::{build, lifecycle::hosts::Host};

const ETCDCTL: &str = "etcdctl --endpoints https://127.0.0.1:2379 --cacert /etc/kubernetes/pki/etcd/ca.crt \
    --cert /etc/kubernetes/pki/etcd/healthcheck-client.crt --key /etc/kubernetes/pki/etcd/healthcheck-client.key";
const INIT: &str = "xebec init --from-kubeadm kubeadm-copy --etcd-snapshot etcd.db";
/// A host has its own PID namespace, so `pidof` sees no other's processes.
const STOP_API_SERVER: &str =
    "cd /etc/kubernetes/manifests; rm kube-apiserver.yaml kube-controller-manager.yaml kube-scheduler.yaml
    timeout 90 sh -c 'sleep 2; while kill -KILL $(pidof kube-apiserver); do sleep 0.2; done'";
const STOP_ETCD: &str =
    "rm /etc/kubernetes/manifests/etcd.yaml; timeout 90 sh -c 'while pidof etcd; do sleep 0.2; done'";
const HASH_ETCD: &str = "find /var/lib/etcd -type f | sort | xargs sha256sum";
/// Creates a Secret with a ServiceAccount token of the old cluster, and notes its name if that was acknowledged.
const WRITE: &str = r#"name=write-$(date +%s%N)
curl -sSf -m 5 -o /dev/null --cacert /etc/kubernetes/pki/ca.crt -H @authorization -H 'Content-Type: application/yaml' \
    -d "{metadata: {name: $name}, stringData: {key: $name}}" https://10.78.0.11:6443/api/v1/namespaces/default/secrets
echo $name >>acknowledged"#;
const READ_SECRETS: &str = r#"cp acknowledged expected; kubectl get secrets -A >/dev/null
kubectl get secrets -o go-template='{{range .items}}{{.data.key | base64decode}}{{"\n"}}{{end}}' >found
if grep -vxFf found expected; then echo are lost; exit 1; fi; wc -l <expected"#;
const REVISIONS: &str = "kubectl get -A replicasets,controllerrevisions -o name";

struct Migration {
    cluster: StockCluster,
    new_masters: [Arc<Host>; 2],
    /// What must outlast each move.
    containers: String,
    revisions: String,
}

pub fn run(testbed: &mut Testbed) -> Result<()> {
    build::install_optional(&[("etcdctl", "etcd-client")]);
    let cluster = StockCluster::create(testbed)?;
    deploy(&cluster.master)?;
    testbed.report(&format!("kubeadm's cluster runs:\n{}", cluster.master.script("kubectl get nodes,pods -A")?));

    let mut migration = Migration {
        new_masters: [testbed.boot("m2", 12)?, testbed.boot("m3", 13)?],
        containers: cluster.master.containers_on("n1")?,
        revisions: cluster.master.script(REVISIONS)?,
        cluster,
    };
    migration.dry_run(testbed)?;

    let client = testbed.boot("client", 2)?;
    let visit = format!("curl -sSf -m 10 http://{}:30080/hostname", migration.cluster.node.address);
    let polls = Polls::during(&client, &visit, || {
        let etcd_files = migration.move_to_xebec(testbed)?;
        migration.check(testbed, "xebec", 3)?;
        migration.convert_node(testbed)?;

        ensure!(migration.cluster.master.script(HASH_ETCD)? == etcd_files, "etcd's data has changed");
        testbed.report("etcd's files are unchanged");
        migration.move_back(testbed)?;
        migration.check(testbed, "stock", 4)
    })?;

    testbed.report(&format!("all {} polls of the application succeeded", polls.require_no_failure()?));
    Ok(())
}

fn deploy(master: &Host) -> Result<()> {
    fs::write(master.dir.join("lib/workloads.yaml"), include_str!("kubeadm-workloads.yaml"))?;
    master.script(
        r#"kubectl apply -f workloads.yaml
           kubectl create rolebinding writer --clusterrole=edit --serviceaccount=default:default
           echo "Authorization: Bearer $(kubectl create token default)" >authorization
           kubectl rollout status deployment,statefulset,daemonset --timeout=3m
           kubectl -n kube-system rollout status deployment,daemonset --timeout=3m"#,
    )?;
    master.eventually("test $(kubectl -n kube-system get pods -l k8s-app=kube-dns -o name | wc -l) = 1").map(drop)
}

impl Migration {
    fn dry_run(&self, testbed: &Testbed) -> Result<()> {
        let master = &self.cluster.master;
        master.script(&format!("cp -a /etc/kubernetes kubeadm-copy; {ETCDCTL} snapshot save etcd.db"))?;
        testbed.report(&format!("the dry run says:\n{}", master.script(&format!("{INIT} --dry-run"))?));

        let is_refused = master.script(INIT).is_err_and(|error| error.to_string().contains("still runs"));
        ensure!(is_refused, "init was not refused beside a running API server");
        master.script("test ! -e /etc/xebec; test ! -e /var/lib/xebec").map(drop)
    }

    /// Returns the hashes of etcd's files from when it had stopped.
    fn move_to_xebec(&self, testbed: &Testbed) -> Result<String> {
        let master = &self.cluster.master;
        let mut etcd_files = String::new();

        let writes = Polls::during(master, WRITE, || {
            master.script(STOP_API_SERVER)?;
            testbed.report("kube-apiserver has stopped");
            master.script(&format!("{ETCDCTL} snapshot save etcd.db"))?;
            master.script(STOP_ETCD)?;
            etcd_files = master.script(HASH_ETCD)?;
            testbed.report("etcd has stopped");

            let printed = master.script(INIT)?;
            testbed.report("xebec init has finished");
            for (host, join) in self.new_masters.iter().zip(join_commands(&printed)?) {
                host.script(join)?;
            }
            Ok(())
        })?;

        let status = master.eventually("xebec status")?;
        testbed.report(&format!("moved to Xebec; the API paused for {:.1?}:\n{status}", writes.longest_gap));
        Ok(etcd_files)
    }

    fn move_back(&self, testbed: &Testbed) -> Result<()> {
        let master = &self.cluster.master;
        let writes = Polls::during(master, WRITE, || {
            for host in &self.new_masters {
                host.eventually("xebec reset --yes")?;
            }
            master.stop_service("master")?;

            let peer = format!("https://{}:2380", master.address);
            let restore = format!(
                "xebec store export --data-dir /var/lib/xebec/master/store xebec.db
                 mv /var/lib/etcd /var/lib/etcd.before-xebec
                 etcdutl snapshot restore xebec.db --data-dir /var/lib/etcd --name m1 --initial-cluster m1={peer} \
                     --initial-advertise-peer-urls {peer} --bump-revision 1000000 --mark-compacted
                 cp kubeadm-copy/manifests/*.yaml /etc/kubernetes/manifests/"
            );
            master.script(&restore).map(drop)
        })?;

        master.script(&format!("{ETCDCTL} del --prefix /xebec/; {ETCDCTL} del /registry/clusterversion; xebec reset --yes; pidof kube-apiserver"))?;
        testbed.report(&format!("moved back; the API paused for {:.1?}", writes.longest_gap));
        Ok(())
    }

    /// A new Service and new pods need the control loops, the kubelet, kube-proxy and CoreDNS to follow the present API server.
    fn check(&mut self, testbed: &Testbed, name: &str, replicas: u32) -> Result<()> {
        let master = &self.cluster.master;
        master.eventually(&format!("kubectl scale deployment/web statefulset/database --replicas={replicas}"))?;
        master.script(&format!(
            "kubectl create service clusterip {name} --tcp=80
             kubectl set selector service {name} app=database
             kubectl rollout status deployment,statefulset,daemonset --timeout=3m"
        ))?;
        master.eventually(&format!(
            "kubectl exec deployment/web -- timeout 5 wget -qO- {name}/hostname | grep database"
        ))?;
        master.script("kubectl logs database-0 | grep started")?;

        let containers = master.containers_on("n1")?;
        let gone: Vec<_> = self.containers.lines().filter(|line| !containers.contains(line)).collect();
        ensure!(gone.is_empty(), "containers were restarted: {gone:?}");
        ensure!(master.script(REVISIONS)? == self.revisions, "a workload has a new revision");

        let secrets = master.script(READ_SECRETS)?;
        let kept = self.containers.lines().count();
        testbed.report(&format!(
            "{name}: none of {kept} containers restarted; all {secrets} acknowledged Secrets read; scaling, logs, exec, DNS and a new Service work"
        ));
        self.containers = containers;
        Ok(())
    }

    fn convert_node(&self, testbed: &Testbed) -> Result<()> {
        let StockCluster { master, spare_node, .. } = &self.cluster;
        master.script("kubectl drain n2 --ignore-daemonsets")?;
        let before = master.containers_on("n2")?;

        spare_node.script("kill -TERM -$(cat /run/kubelet.pid); kubeadm reset --force")?;
        spare_node.configure_node()?;
        spare_node.script(&master.run("xebec token create --role node")?)?;

        let pod = "$(kubectl get pods -l app=agent --field-selector spec.nodeName=n2 -o name)";
        master.eventually(&format!("kubectl exec {pod} -- timeout 5 wget -qO- web/hostname | grep web"))?;
        master.eventually("kubectl -n kube-system rollout status daemonset/kube-proxy --timeout=30s")?;
        ensure!(master.containers_on("n2")? != before, "the agent has not reported its containers");
        testbed
            .report(&format!("n2 runs Xebec's agent, with the old network:\n{}", master.script("kubectl get nodes")?));
        Ok(())
    }
}
