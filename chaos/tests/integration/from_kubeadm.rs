//! `xebec init --from-kubeadm` on small, made-up input. `cargo xtask kubeadm` moves a real cluster.

use std::process::Command;

use anyhow::{Result, ensure};

/// Runs commands after `from_kubeadm.sh`, and returns all that they printed. Their processes end with them.
fn run(commands: &str) -> Result<String> {
    // A master refuses a data directory in memory, as /tmp may be.
    let dir = tempfile::tempdir_in("/var/tmp")?;
    let script = format!("exec 2>&1\n{}{commands}", include_str!("from_kubeadm.sh"));
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", &script]).current_dir(&dir);

    let output = command.output()?;
    let printed = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(output.status.success(), "`{commands}` failed: {printed}");
    Ok(printed)
}

fn require(printed: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(printed.contains(part), "no `{part}` in: {printed}");
    }
    Ok(())
}

#[test]
fn bad_or_partial_input_changes_nothing() -> Result<()> {
    for (damage, expected) in [
        ("rm old/manifests/kube-scheduler.yaml", "failed to read old/manifests/kube-scheduler.yaml"),
        ("echo '{' >old/manifests/kube-apiserver.yaml", "is not a static pod"),
        ("sed -i /ip-range/d old/manifests/*", "no valid --service-cluster-ip-range"),
        ("sed -i s/v1.34/v1.30/ old/manifests/*", "runs Kubernetes 1.30"),
        ("flag kube-scheduler no-such-flag", "1 of the flags would be left out"),
        ("rm old/audit.yaml", "failed to read old/audit.yaml"),
        ("rm old/pki/ca.key", "failed to read old/pki/ca.key"),
        ("cp old/pki/sa.key old/pki/ca.key", "not the key of the first certificate"),
        ("certificate sa", "is not the public key of sa.key"),
        ("certificate ca", "another CA"),
        ("truncate -s -4096 etcd.db", "not a whole file"),
        (": >etcd.db", "not a whole file"),
        ("etcdctl del --prefix /; snapshot", "no Kubernetes cluster"),
        ("put /registry/pods/a/b garbage; snapshot", "pods/a/b cannot be decoded"),
        ("put /registry/secrets/a/b k8s:enc:aescbc:v1:lost:x; snapshot", "encrypted as `k8s:enc:aescbc:v1:lost:`"),
        ("put /registry/clusterversion 1.37; snapshot", "etcdctl del /registry/clusterversion"),
        ("put /xebec/keyring sealed; snapshot", "earlier Xebec masters"),
        ("sed -i 's/^{/{cluster: {domain: other.test}, /' new/config.yaml", "the old cluster has \"corp.test\""),
    ] {
        let printed = run(&format!("{damage}; state >before; if init; then exit 1; fi; state | diff before -"))?;
        require(&printed, &[expected])?;
    }
    Ok(())
}

#[test]
fn a_dry_run_lists_each_unsupported_flag_and_running_pod() -> Result<()> {
    let printed = run(r#"
        for entry in no-such-flag=1 enable-admission-plugins=NoSuchPlugin secure-port=443 oidc-issuer-url=https://192.0.2.1 oidc-client-id=a; do
            flag kube-apiserver $entry
        done
        flag kube-controller-manager controllers=no-such-controller
        for phase in Running Failed; do
            object pods/a/$phase Pod a '"spec": {"nodeName": "n1", "volumes": [{"iscsi": {}}]}, "status": {"phase": "'$phase'"}'
        done
        object persistentvolumes/disk PersistentVolume '' '"spec": {"fc": {}, "claimRef": {"namespace": "a", "name": "c"}}'
        object pods/a/claiming Pod a '"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "c"}}]}'
        snapshot; state >before; init --dry-run --force; state | diff before -"#)?;

    require(
        &printed,
        &["kube-apiserver --no-such-flag", "NoSuchPlugin", "kube-apiserver --secure-port", "4 of the flags"],
    )?;
    require(&printed, &["a/Running n1 spec.volumes.iscsi", "PersistentVolume disk", "- oidc-client-id=a"])?;
    ensure!(!printed.contains("a/Failed"), "{printed}");
    Ok(())
}

#[test]
fn the_master_has_the_old_data_and_settings_and_applies_its_manifests() -> Result<()> {
    let printed = run(r#"
        init; init --ingress; cat new/config.yaml
        api /api/v1/namespaces/kube-system/secrets/kept
        api /apis/gateway.networking.k8s.io/v1/gatewayclasses/traefik --retry 120 --retry-delay 1 --retry-all-errors
        put /later write; snapshot; if init; then exit 1; fi"#)?;

    require(&printed, &["serviceCIDR: 10.96.0.0/12", "domain: corp.test", "- api.example.com", "a2VwdA=="])?;
    require(&printed, &["traefik.io/gateway-controller", "was not made from this snapshot"])
}

#[test]
fn the_cluster_keeps_a_later_kubernetes_version_which_can_then_be_lowered() -> Result<()> {
    let printed = run(r#"
        sed -i s/v1.34/v1.37/ old/manifests/*; init; api /version; cat new/cluster-settings.json
        "$XEBEC_BINARY" upgrade --kubernetes 1.35 --config-dir "$PWD/new"; api /version"#)?;

    require(&printed, &["v1.37.0+xebec", "1.37 (install a package", "Kubernetes 1.37 to 1.35", "v1.35.0+xebec"])
}

#[test]
fn init_starts_at_the_given_version_and_refuses_another_when_it_is_repeated() -> Result<()> {
    let printed = run(r#"
        new() { "$XEBEC_BINARY" init --config-dir "$PWD/new" --name m1 --address 192.0.2.1 --kubernetes-version $1; }
        new 1.36; if new 1.37; then exit 1; fi"#)?;

    require(&printed, &["the cluster is at Kubernetes 1.36; change that"])
}

#[test]
fn encryption_named_files_and_manifests_outlast_the_old_files_and_a_restore() -> Result<()> {
    let printed = run(r#"
        zeros=00000000000000000000000000000000
        echo "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [{resources: [secrets],
            providers: [{aescbc: {keys: [{name: a, secret: $(head -c 16 /dev/zero | base64)}]}}]}]}" >old/keys.yaml
        flag kube-apiserver encryption-provider-config=/etc/kubernetes/keys.yaml
        key=/registry/secrets/kube-system/kept
        { printf k8s:enc:aescbc:v1:a:; head -c 16 /dev/zero; etcdctl get $key --print-value-only | openssl aes-128-cbc -K $zeros -iv $zeros; } | put $key

        echo "{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration,
            plugins: [{name: PodSecurity, path: /etc/kubernetes/security.yaml}]}" >old/admission.yaml
        echo "{apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration}" >old/security.yaml
        flag kube-apiserver admission-control-config-file=/etc/kubernetes/admission.yaml

        cp new/config.yaml .; snapshot; init; rm old/*.yaml; touch new/manifests/own.yaml
        xebec() { "$XEBEC_BINARY" "$@" --config-dir "$PWD/new"; }
        archive=$(xebec backup); xebec reset --yes --purge; test ! -e new/manifests; test ! -e new/kubeadm
        cp config.yaml new; xebec restore $archive --name m1 --address 192.0.2.1
        ls new/manifests; api /api/v1/namespaces/kube-system/secrets/kept"#)?;

    require(&printed, &["own.yaml", "a2VwdA=="])
}
