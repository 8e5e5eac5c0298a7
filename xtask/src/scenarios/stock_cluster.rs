//! A cluster made by `kubeadm init` and `kubeadm join`, with stock kubelets, static pods, kube-proxy and CoreDNS.

use std::{fs, sync::Arc};

use anyhow::Result;

use super::{
    images::KUBERNETES_VERSION,
    testbed::{CGROUP, Testbed},
};
use crate::{build, conformance::programs, lifecycle::hosts::Host};

/// Does what the kubelet's systemd unit does. The kernel settings that it wants for the whole machine are plain files.
const START_KUBELET: &str = r#"
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run); echo ${setting#*=} >$file; mount --bind $file /proc/sys/${setting%=*}
done
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mkdir -p /sys/fs/cgroup$ROOT
    sed 's/[a-z_]\+/+&/g' /sys/fs/cgroup$ROOT/../cgroup.controllers >/sys/fs/cgroup$ROOT/../cgroup.subtree_control
else
    for hierarchy in /sys/fs/cgroup/*; do mkdir -p $hierarchy$ROOT; done
fi
setsid sh -c "echo \$\$ >/run/kubelet.pid; while sleep 1; do
    test -e /var/lib/kubelet/config.yaml && kubelet --config=/var/lib/kubelet/config.yaml --cgroup-root=$ROOT \
        --kubeconfig=/etc/kubernetes/kubelet.conf --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf
done" >/var/log/kubelet.log 2>&1 &"#;

/// A pod network of CNI's reference plugins and static routes.
const CONFIGURE_CNI: &str = r#"
mkdir -p /etc/cni/net.d; echo 1 >/proc/sys/net/ipv4/ip_forward
cat >/etc/cni/net.d/50-static.conflist <<END
{"cniVersion": "1.0.0", "name": "static", "plugins": [
    {"type": "ptp", "ipam": {"type": "host-local", "subnet": "$RANGE", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END"#;

pub struct StockCluster {
    pub master: Arc<Host>,
    /// Runs the workloads and CoreDNS.
    pub node: Arc<Host>,
    /// Cordoned, so it has only DaemonSets' pods.
    pub spare_node: Arc<Host>,
}

impl StockCluster {
    pub fn create(testbed: &mut Testbed) -> Result<Self> {
        let master = boot(testbed, "m1", 11)?;
        let config = include_str!("kubeadm-config.yaml").replace("KUBERNETES_VERSION", KUBERNETES_VERSION);
        fs::write(master.dir.join("lib/kubeadm.yaml"), config)?;

        // The Corefile loses two options that the stand-in's CoreDNS is too old for.
        master.script(
            r#"kubeadm init --config kubeadm.yaml --skip-phases=preflight --skip-token-print
               ln -sf /etc/kubernetes/admin.conf .kube/config
               kubectl -n kube-system get configmap coredns -o yaml | grep -v ' disable ' | kubectl replace -f -
               kubectl -n kube-system patch deployment coredns -p \
                   '{"spec": {"replicas": 1, "template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": "n1"}}}}}'"#,
        )?;

        let cluster = Self { master, node: boot(testbed, "n1", 21)?, spare_node: boot(testbed, "n2", 22)? };
        let join = cluster.master.run("kubeadm token create --print-join-command --config /var/lib/kubeadm.yaml")?;
        for node in [&cluster.node, &cluster.spare_node] {
            node.script(&format!("{join} --ignore-preflight-errors=all"))?;
        }

        cluster.master.eventually("kubectl cordon n2")?;
        cluster.connect_pods()?;
        Ok(cluster)
    }

    fn connect_pods(&self) -> Result<()> {
        let hosts = [&self.master, &self.node, &self.spare_node];
        for host in hosts {
            let range = self
                .master
                .eventually(&format!("kubectl get node {} -o jsonpath={{.spec.podCIDR}} | grep /", host.name))?;
            host.script(&format!("RANGE={range}{CONFIGURE_CNI}"))?;

            for other in hosts.iter().filter(|other| other.name != host.name) {
                other.script(&format!("ip route add {range} via {}", host.address))?;
            }
        }
        Ok(())
    }
}

fn boot(testbed: &mut Testbed, name: &str, number: u8) -> Result<Arc<Host>> {
    let host = testbed.boot_with_containerd(name, number)?;
    for program in [programs::kubeadm()?, programs::kubelet()?, std::path::absolute(build::etcd()?)?.join("etcdutl")] {
        host.script(&format!("ln -sf {program:?} /usr/local/bin/"))?;
    }

    host.script(&format!("ROOT={CGROUP}/kubelet-{name}{START_KUBELET}"))?;
    Ok(host)
}
