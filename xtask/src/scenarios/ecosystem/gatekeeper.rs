//! Gatekeeper: a validating and a mutating webhook, and an audit.
//!
//! Its webhooks fail open. So a write that passes during the failover shows that an API server did not reach them.

use anyhow::{Result, ensure};

use super::{failover::Failover, go_programs::GATEKEEPER};
use crate::scenarios::{poll::Polls, workstation::Workstation};

const TEMPLATE: &str = r#"apiVersion: templates.gatekeeper.sh/v1
kind: ConstraintTemplate
metadata: {name: requiredlabel}
spec:
  crd:
    spec:
      names: {kind: RequiredLabel}
      validation: {openAPIV3Schema: {type: object, properties: {label: {type: string}}}}
  targets:
  - target: admission.k8s.gatekeeper.sh
    rego: |
      package requiredlabel
      violation[{"msg": sprintf("the label %v is missing", [input.parameters.label])}] {
        not input.review.object.metadata.labels[input.parameters.label]
      }"#;
/// `LABEL` is its name and its parameter.
const CONSTRAINT: &str = "apiVersion: constraints.gatekeeper.sh/v1beta1
kind: RequiredLabel
metadata: {name: LABEL}
spec:
  match: {namespaces: [team], kinds: [{apiGroups: [''], kinds: [Secret]}]}
  parameters: {label: LABEL}";
const MUTATION: &str = "apiVersion: mutations.gatekeeper.sh/v1
kind: AssignMetadata
metadata: {name: site}
spec:
  match: {namespaces: [team]}
  location: metadata.labels.site
  parameters: {assign: {value: north}}";
/// Each replica loads a constraint by itself.
const REPLICAS_ENFORCING: &str =
    r#"-o jsonpath='{range .status.byPod[*]}{.enforced}{"\n"}{end}' | grep -c true | grep -x 4"#;

pub fn run(workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
    workstation.script("kubectl create namespace team; kubectl -n team create secret generic older")?;
    let manifests = GATEKEEPER.install(workstation, "deploy/gatekeeper.yaml", "gatekeeper-system")?;
    apply(workstation, "template", TEMPLATE)?;
    enforce(workstation, "owner")?;

    let unlabelled = || workstation.script(&is_denied("owner", "create secret generic new-$(date +%s%N)"));
    let polls = Polls::repeating(&unlabelled, || {
        failover.beside_pods("-n gatekeeper-system", "true", || {
            enforce(workstation, "budget")?;
            apply(workstation, "mutation", MUTATION)?;

            let create = "kubectl -n team create configmap new --dry-run=server -o jsonpath='{.metadata.labels.site}'";
            workstation.eventually(&format!("{create} | grep -x north"))?;
            workstation.eventually(&is_denied("budget", "label secret older owner=me")).map(drop)
        })
    })?;

    let secrets = workstation.script("kubectl -n team get secrets -o name")?;
    ensure!(secrets == "secret/older", "writes have passed the webhook: {secrets}");
    workstation
        .report(&format!("no write has passed; the longest time between two denials is {:.1?}", polls.longest_gap));

    workstation
        .eventually("kubectl get requiredlabel budget -o jsonpath='{.status.violations[*].name}' | grep -x older")?;
    workstation.script(&format!("kubectl delete -f {manifests} --timeout=3m")).map(drop)
}

fn enforce(workstation: &Workstation, label: &str) -> Result<()> {
    apply(workstation, label, &CONSTRAINT.replace("LABEL", label))?;
    workstation.eventually(&format!("kubectl get requiredlabel {label} {REPLICAS_ENFORCING}")).map(drop)
}

/// A constraint's CRD exists only after its template was compiled.
fn apply(workstation: &Workstation, name: &str, manifest: &str) -> Result<()> {
    workstation.write(&format!("{name}.yaml"), manifest)?;
    workstation.eventually(&format!("kubectl apply -f {name}.yaml")).map(drop)
}

fn is_denied(label: &str, command: &str) -> String {
    format!("kubectl -n team {command} 2>&1 | grep 'the label {label} is missing'")
}
