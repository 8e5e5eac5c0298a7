//! The programs that deploy applications: Helm, OpenTofu and Argo CD. No command of theirs is retried.

use anyhow::Result;

use super::failover::Failover;
use crate::{
    conformance::programs,
    scenarios::{argo_cd::ArgoCd, helm, workstation::Workstation},
};

/// The master dies while an upgrade waits for a StatefulSet, before its hook.
pub fn helm(workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
    const FLAGS: &str = "--namespace notes --wait --timeout 3m";
    const VALUES: &str = "--set storage.className=local";
    const GREETING: &str = "kubectl -n notes exec demo-0 -- tail -n 1 /data/history.txt";
    const IS_ROLLING: &str =
        "kubectl -n notes get statefulset demo -o jsonpath='{.status.observedGeneration}' | grep -x 2";

    helm::install(workstation)?;
    workstation.script(&format!("helm install demo ./notebook --create-namespace {FLAGS} {VALUES},greeting=first"))?;

    failover.during(IS_ROLLING, || {
        workstation.script(&format!("helm upgrade demo ./notebook {FLAGS} {VALUES},greeting=second")).map(drop)
    })?;

    workstation.script(&format!(
        "{GREETING} | grep second
         helm rollback demo 1 {FLAGS}; {GREETING} | grep first
         helm uninstall demo {FLAGS}; kubectl delete namespace notes --timeout=2m"
    ))?;
    Ok(())
}

/// The master dies while an apply waits for a Deployment, on which further resources depend.
pub fn opentofu(workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
    const APPLY: &str = "tofu -chdir=tofu apply -no-color -auto-approve";
    const HAS_NO_DRIFT: &str = "tofu -chdir=tofu plan -no-color -detailed-exitcode";

    let (tofu, plugins) = programs::opentofu()?;
    workstation.install("tofu", &tofu)?;
    workstation.script("mkdir tofu")?;
    workstation.write("tofu/main.tf", include_str!("main.tf"))?;
    workstation.script(&format!(
        "cd tofu; ln -s $KUBECONFIG kubeconfig; tofu fmt -check -diff; tofu init -no-color -plugin-dir={plugins:?}"
    ))?;

    failover.during("kubectl -n shop get deployment web", || workstation.script(APPLY).map(drop))?;

    workstation.script(&format!(
        "{HAS_NO_DRIFT}
         export TF_VAR_colour=green; {APPLY}; {HAS_NO_DRIFT}
         kubectl -n shop get deployment web -o jsonpath='{{.spec.template.spec.containers[0].env[0].value}}' | grep -x green
         {APPLY} -destroy; ! kubectl get namespace shop"
    ))?;
    Ok(())
}

/// The master dies while a sync waits for its hook. That sync updates a Deployment and prunes a ConfigMap.
pub fn argo_cd(workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
    const STATUS: &str = "kubectl -n argocd get application site \
        -o jsonpath='{.status.operationState.phase} {.status.health.status}' | grep -x 'Succeeded Healthy'";
    const MANIFESTS: &str = r#"cd repository/site
        manifest() { file=$1; shift; kubectl create --dry-run=client -o yaml "$@" >$file.yaml; }
        web() { manifest web deployment web --image=xebec.local/busybox:1 -- sh -c "trap exit TERM; echo $1; sleep 86400 & wait"; }"#;

    let argo_cd = ArgoCd::start(workstation)?;
    workstation.script(&format!("mkdir repository/site; {MANIFESTS}; web first; manifest old configmap old"))?;
    argo_cd.commit("Add the site")?;
    argo_cd.create_application("site")?;
    argo_cd.wait_until_synced("site")?;
    workstation.eventually(STATUS)?;

    workstation.script(&format!(
        "{MANIFESTS}; web second; rm old.yaml
         manifest job job migration --image=xebec.local/busybox:1 -- sleep 10
         kubectl annotate --local -f job.yaml argocd.argoproj.io/hook=PreSync -o yaml >hook.yaml; rm job.yaml"
    ))?;
    argo_cd.commit("Release the second version")?;
    failover.during("kubectl -n site get job migration", || {
        argo_cd.wait_until_synced("site")?;
        workstation.eventually(STATUS)?;
        workstation.eventually("kubectl -n site logs deployment/web | grep -x second").map(drop)
    })?;

    workstation.script(
        r#"kubectl -n site wait job/migration --for=condition=Complete --timeout=0
           test -z "$(kubectl -n site get configmap old --ignore-not-found)"
           kubectl -n argocd patch application site --type=merge -p 'metadata: {finalizers: [resources-finalizer.argocd.argoproj.io]}'
           kubectl -n argocd delete application site --timeout=2m
           test -z "$(kubectl -n site get deployments,pods -l app=web -o name)""#,
    )?;
    Ok(())
}
