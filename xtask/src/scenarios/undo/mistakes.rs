//! The applications of the scenario, and the mistake that strikes each.

use anyhow::Result;

use super::{Mistake, Snapshot};
use crate::{
    conformance::programs,
    scenarios::{
        argo_cd::{self, ArgoCd},
        helm,
        workstation::Workstation,
    },
};

const ROWS: u32 = 10_000;
const CUSTOM_RESOURCES: u32 = 1_000;
/// Pods are left to their controllers, and ServiceAccounts get new UIDs.
const KINDS: &str =
    "configmaps,secrets,services,persistentvolumeclaims,deployments,replicasets,statefulsets,controllerrevisions";
const NOW: &str = "date -u +%FT%T.%6NZ";

pub(super) fn delete_namespace(workstation: &Workstation) -> Result<Mistake<'_>> {
    workstation.write("shop.yaml", include_str!("shop.yaml"))?;
    workstation.script(
        "kubectl create namespace shop
         kubectl -n shop create secret generic postgres --from-literal=password=$(openssl rand -hex 16)
         kubectl -n shop create secret generic payments --from-literal=token=$(openssl rand -hex 16)
         kubectl -n shop create -f shop.yaml",
    )?;
    create_custom_resources(workstation, "Order", "shop", 3)?;

    // From a node, to the first ClusterIP, with the password that the Secret has at that time.
    let address = workstation.script("kubectl -n shop get service postgres -o jsonpath={.spec.clusterIP}")?;
    let sql = format!(
        "export PGCONNECT_TIMEOUT=3 PGPASSWORD=$(kubectl -n shop get secret postgres -o jsonpath={{.data.password}} | base64 -d)
         sql() {{ nsenter --net=/run/netns/xebec-n1 {:?} -h {address} -U postgres -wAtq -c \"$1\"; }}\n",
        programs::postgresql()?.join("bin/psql")
    );
    let digest = "sql \"select count(*), md5(string_agg(item, '' order by id)) from orders\"";

    workstation.eventually(&format!("{sql}sql 'select 1' || {{ kubectl -n shop logs postgres-0; exit 1; }}"))?;
    let fill =
        format!("create table orders as select id, md5(random()::text) as item from generate_series(1, {ROWS}) as id");
    let rows = workstation.script(&format!("{sql}sql '{fill}'; {digest}"))?;

    let volume = workstation.script("kubectl -n shop get pvc data-postgres-0 -o jsonpath={.spec.volumeName}")?;
    let namespace = "namespaces --field-selector=metadata.name=shop";
    let before = Snapshot::take(workstation, &[namespace, &format!("-n shop {KINDS},orders")])?;

    let since = workstation.script(NOW)?;
    workstation.script("kubectl delete namespace shop --timeout=3m")?;
    workstation.eventually(&format!("left=$(kubectl get pv {volume} --ignore-not-found); test -z \"$left\""))?;
    workstation.report(&format!("the namespace shop is gone, with {ROWS} rows of PostgreSQL and their volume"));

    Ok(Mistake {
        selection: format!("--namespace shop --since {since}"),
        before,
        serves: format!("{sql}test \"$({digest})\" = '{rows}'; echo PostgreSQL serves all {ROWS} rows at {address}"),
        afterwards: Box::new(move || {
            workstation.script(&format!("{sql}sql \"insert into orders values (0, 'new')\"; echo it takes a new row"))
        }),
    })
}

pub(super) fn delete_crd(workstation: &Workstation) -> Result<Mistake<'_>> {
    workstation.script("kubectl create namespace factory")?;
    create_custom_resources(workstation, "Widget", "factory", CUSTOM_RESOURCES)?;
    let crd = "crds --field-selector=metadata.name=widgets.example.com";
    let before = Snapshot::take(workstation, &[crd, "-n factory widgets"])?;

    let since = workstation.script(NOW)?;
    workstation.script("kubectl delete crd widgets.example.com --timeout=3m")?;
    workstation.report(&format!("a CRD is gone, with {CUSTOM_RESOURCES} objects"));

    Ok(Mistake {
        selection: format!("crd/widgets.example.com --since {since}"),
        before,
        serves: format!(
            "test $(kubectl -n factory get widgets -o name | wc -l) = {CUSTOM_RESOURCES}; echo all its objects are served"
        ),
        afterwards: Box::new(move || workstation.script("kubectl -n factory label widget/number-1 edited=true")),
    })
}

pub(super) fn uninstall_release(workstation: &Workstation) -> Result<Mistake<'_>> {
    const FLAGS: &str = "--namespace notes --wait --timeout 3m";
    const VALUES: &str = "--set replicas=1,storage.className=local";
    const HISTORY: &str = "kubectl -n notes exec demo-0 -- cat /data/history.txt";

    helm::install(workstation)?;
    workstation.script(&format!("helm install demo ./notebook --create-namespace {FLAGS} {VALUES},greeting=first"))?;
    let before = Snapshot::take(workstation, &[&format!("-n notes {KINDS},notes")])?;

    let since = workstation.script(NOW)?;
    workstation.script(&format!("helm uninstall demo {FLAGS}"))?;
    workstation.eventually(
        "left=$(kubectl get pv -o jsonpath='{.items[*].spec.claimRef.name}'); ! echo $left | grep data-demo",
    )?;
    workstation.report("Helm has uninstalled a release, and its volume is gone");

    Ok(Mistake {
        selection: format!("--namespace notes --since {since}"),
        before,
        // Each start of a pod adds a line.
        serves: format!("test $({HISTORY} | grep -c first) -ge 2; echo the pod runs on its old volume"),
        afterwards: Box::new(move || {
            workstation.script(&format!(
                "helm upgrade demo ./notebook {FLAGS} {VALUES},greeting=second >/dev/null
                 {HISTORY} | grep -q second; echo helm upgrade works:; helm history demo --namespace notes"
            ))
        }),
    })
}

pub(super) fn prune_application(workstation: &Workstation) -> Result<Mistake<'_>> {
    const ROLLED_OUT: &str = "kubectl -n site rollout status deployment/web --timeout=10s";

    let argo_cd = ArgoCd::start(workstation)?;
    workstation.script(
        r#"mkdir -p repository/site/web; cd repository/site
           manifest() { file=$1; shift; kubectl create --dry-run=client -o yaml "$@" >$file.yaml; }
           manifest kept configmap kept
           manifest web/settings configmap web --from-literal=colour=blue
           manifest web/service service nodeport web --tcp=80
           manifest web/deployment deployment web --image=xebec.local/busybox:1 -- sh -c 'trap exit TERM; sleep 86400 & wait'"#,
    )?;
    argo_cd.commit("Add the site")?;
    argo_cd.create_application("site")?;
    argo_cd.wait_until_synced("site")?;
    workstation.eventually(ROLLED_OUT)?;

    let objects = format!("-n site {KINDS}");
    let before = Snapshot::take(workstation, &[&objects])?;
    let before_sync = Snapshot::take(workstation, &[&objects])?;

    let since = workstation.script(NOW)?;
    workstation.script("mv repository/site/web moved")?;
    argo_cd.commit("Move a directory")?;
    argo_cd.wait_until_synced("site")?;
    workstation.eventually("left=$(kubectl -n site get deployments,services,pods -o name); test -z \"$left\"")?;
    argo_cd.set_suspended("site", true)?;
    workstation.report("Argo CD has pruned a Deployment, a Service and a ConfigMap");

    Ok(Mistake {
        selection: format!("--namespace site --user {} --since {since}", argo_cd::USER),
        before,
        // A restored Deployment may have its old status, so its pod is looked at.
        serves: "kubectl -n site exec deployment/web -- echo the Deployment has a running pod".to_owned(),
        afterwards: Box::new(move || {
            workstation.script("mv moved repository/site/web")?;
            argo_cd.commit("Move it back")?;
            argo_cd.set_suspended("site", false)?;
            argo_cd.wait_until_synced("site")?;

            before_sync.require_unchanged(workstation)?;
            Ok("with the commit reverted, Argo CD is in sync, and has replaced no object".to_owned())
        }),
    })
}

/// Defines the kind, and creates so many objects of it.
fn create_custom_resources(workstation: &Workstation, kind: &str, namespace: &str, count: u32) -> Result<()> {
    let plural = format!("{}s", kind.to_lowercase());
    let crd = format!(
        "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: {plural}.example.com}}
spec:
  group: example.com
  scope: Namespaced
  names: {{plural: {plural}, kind: {kind}}}
  versions:
  - {{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}}}\n"
    );
    workstation.write("crd.yaml", &crd)?;
    workstation.script("kubectl create -f crd.yaml; kubectl wait -f crd.yaml --for=condition=Established")?;
    workstation.eventually(&format!("kubectl get {plural}"))?;

    let metadata = format!("metadata: {{name: number-NUMBER, namespace: {namespace}}}");
    workstation
        .create_many(count, &format!("apiVersion: example.com/v1\nkind: {kind}\n{metadata}\nspec: {{size: NUMBER}}"))
}
