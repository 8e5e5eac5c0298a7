//! `xebec config check` on a machine that is in no cluster yet.

use std::{env, fs, process::Command};

use anyhow::{Context as _, Result, ensure};

/// Checks a config.yaml whose one flag names a file with this content. Returns whether it passed, and what it printed.
fn check(component: &str, flag: &str, content: &str) -> Result<(bool, String)> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("named.yaml");
    fs::write(&file, content)?;
    fs::write(dir.path().join("config.yaml"), format!("args: {{{component}: ['{flag}={}']}}", file.display()))?;

    let mut command = Command::new(env::var_os("XEBEC_BINARY").context("XEBEC_BINARY is not set")?);
    let output = command.args(["config", "--config-dir"]).arg(dir.path()).arg("check").output()?;
    ensure!(fs::read_dir(dir.path())?.count() == 2, "the check left files behind");
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

#[test]
fn the_components_read_their_files_before_init() -> Result<()> {
    let scheduler =
        |key| format!("{{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, {key}: []}}");
    let (passed, printed) = check("scheduler", "config", &scheduler("profiles"))?;
    ensure!(passed, "{printed}");

    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Loud}]}";
    let encryption = "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resorces: []}";
    for (component, flag, content, mistake) in [
        ("apiserver", "audit-policy-file", policy, "line 1: rules[0].level: unsupported value `Loud`"),
        ("apiserver", "encryption-provider-config", encryption, "line 1: resorces: unknown field"),
        ("scheduler", "config", &scheduler("profils"), "line 1: profils: invalid or unsupported"),
    ] {
        let (passed, printed) = check(component, flag, content)?;
        ensure!(!passed && printed.matches(mistake).count() == 1, "{flag}: {printed}");
    }
    Ok(())
}
