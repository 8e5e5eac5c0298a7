//! The aggregated APIs that feed autoscalers: metrics-server and KEDA.

use anyhow::Result;

use super::{failover::Failover, go_programs};
use crate::scenarios::workstation::Workstation;

const IDLE_POD: &str = "--image=xebec.local/busybox:1 -- sh -c 'trap exit TERM; sleep 86400 & wait'";

/// The master dies while an autoscaler waits for the first sample of a busy pod.
pub fn metrics_server(workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
    const BUSY: &str = "kubectl create namespace load
        kubectl -n load create deployment busy --replicas=0 --image=xebec.local/busybox:1 -- sh -c 'trap exit TERM; while :; do :; done'
        kubectl -n load set resources deployment busy --requests=cpu=10m --limits=cpu=50m
        kubectl -n load autoscale deployment busy --cpu=50% --max=2";
    // The built-in API has no APIService, and always this window.
    const IS_SERVED_BY_IT: &str = r#"kubectl wait apiservice v1beta1.metrics.k8s.io --for=condition=Available --timeout=0
        kubectl get --raw /apis/metrics.k8s.io/v1beta1/nodes/n1 | grep '"window"' | grep -v '"window":"10s"'"#;

    let manifests = go_programs::METRICS_SERVER.install(workstation, "manifests/base", "kube-system")?;
    workstation.eventually(IS_SERVED_BY_IT)?;
    workstation.script(BUSY)?;

    workstation.script("kubectl -n load scale deployment busy --replicas=1")?;
    failover.beside_pods("-n kube-system", "kubectl -n load get pods -o name | grep busy", || {
        workstation.eventually(&has_replicas("load", "busy", 2))?;
        workstation.eventually(&format!("{IS_SERVED_BY_IT}\nkubectl -n load top pods | grep busy")).map(drop)
    })?;

    workstation.script(&format!("kubectl delete namespace load --timeout=2m; kubectl delete -f {manifests}"))?;
    workstation.eventually("kubectl top nodes | grep n1").map(drop)
}

/// The master dies as the load arrives. The operator scales from zero, and the autoscaler further, by the external metrics API.
pub fn keda(workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
    const SCALED_OBJECT: &str = "apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: worker, namespace: queue}
spec:
  scaleTargetRef: {name: worker}
  pollingInterval: 5
  cooldownPeriod: 5
  triggers: [{type: kubernetes-workload, metadata: {podSelector: app=producer, value: '1'}}]";

    let manifests = go_programs::KEDA[0].install(workstation, "config/default", "keda")?;
    workstation.script(&format!(
        "kubectl create namespace queue
         for name in producer worker; do kubectl -n queue create deployment $name --replicas=0 {IDLE_POD}; done"
    ))?;
    workstation.write("scaled-object.yaml", SCALED_OBJECT)?;
    workstation.eventually("kubectl apply -f scaled-object.yaml")?;
    workstation.script(
        "kubectl wait -f scaled-object.yaml --for=condition=Ready --timeout=2m
         kubectl wait apiservice v1beta1.external.metrics.k8s.io --for=condition=Available --timeout=2m",
    )?;

    workstation.script("kubectl -n queue scale deployment producer --replicas=3")?;
    failover
        .beside_pods("-n keda", "true", || workstation.eventually(&has_replicas("queue", "worker", 3)).map(drop))?;

    workstation.script("kubectl -n queue scale deployment producer --replicas=0")?;
    workstation.eventually("kubectl -n queue get deployment worker -o jsonpath='{.spec.replicas}' | grep -x 0")?;
    workstation
        .script(&format!("kubectl delete namespace queue --timeout=2m; kubectl delete -f {manifests} --timeout=2m"))?;
    Ok(())
}

fn has_replicas(namespace: &str, deployment: &str, ready: u32) -> String {
    format!(
        "kubectl -n {namespace} get deployment {deployment} -o jsonpath='{{.status.readyReplicas}}' | grep -x {ready}"
    )
}
