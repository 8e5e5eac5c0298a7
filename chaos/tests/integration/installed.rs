//! Operators' commands on installed masters.

use std::{env, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

/// Runs `xebec chaos --installed` with one round for each operation. Returns whether it passed, and what it printed.
fn chaos(binary_variable: &str, failpoint: &str, operations: &str) -> Result<(bool, String)> {
    let binary =
        env::var(binary_variable).with_context(|| format!("{binary_variable} is not set: run `cargo xtask test`"))?;
    let out = tempfile::tempdir()?;

    let mut command = Command::new(binary);
    command.args(["chaos", "--installed", "--seed=1", "--time=1s", "--faults=power-loss", "--workload", operations]);
    let output = command.arg("--out").arg(out.path()).env("XEBEC_INSTALLER_FAILPOINT", failpoint).output()?;
    Ok((output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

#[test]
fn mistakes_do_no_harm_and_a_restore_survives_a_power_loss() -> Result<()> {
    let (has_passed, printed) = chaos("XEBEC_BINARY", "", "restore-stopped,reset-second,restore-survivor")?;
    ensure!(has_passed && printed.contains("passed: 3 rounds"), "{printed}");
    Ok(())
}

#[test]
fn a_restore_that_asks_no_other_master_is_found() -> Result<()> {
    let (has_passed, printed) = chaos("XEBEC_MUTABLE", "restore-without-asking", "restore-stopped")?;
    ensure!(!has_passed && printed.contains("acknowledged writes, the first"), "{printed}");
    Ok(())
}

#[test]
fn a_reset_that_ignores_the_stores_refusal_is_found() -> Result<()> {
    let (has_passed, printed) = chaos("XEBEC_MUTABLE", "reset-without-leaving", "reset-second")?;
    ensure!(!has_passed && printed.contains("has cost writes or the quorum"), "{printed}");
    Ok(())
}

/// The conditions are mild, since a development build shares the machine; `cargo xtask slow` has the real ones.
#[test]
fn installed_masters_serve_when_disks_and_links_become_slow() -> Result<()> {
    passes(&["--slow=syncs=100ms,round-trip=100ms", "--mid-run", "--time=20s"])
}

#[test]
fn the_virtual_ip_leaves_a_master_that_loses_large_packets_or_hangs() -> Result<()> {
    passes(&["--matrix", "--faults=mtu,hung-supervisor", "--victim=follower"])
}

/// The short form of `cargo xtask years`.
#[test]
fn a_cluster_outlives_its_first_certificates() -> Result<()> {
    passes(&["--years=1", "--only-after"])
}

/// Requires that `xebec chaos --installed` passes with these arguments.
fn passes(arguments: &[&str]) -> Result<()> {
    let binary = env::var("XEBEC_BINARY").context("XEBEC_BINARY is not set: run `cargo xtask test`")?;
    let out = tempfile::tempdir()?;

    let mut command = Command::new(binary);
    let output = command.args(["chaos", "--installed"]).args(arguments).arg("--out").arg(out.path()).output()?;

    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success() && printed.contains("passed"), "{printed}");
    Ok(())
}

/// Runs a script in network and PID namespaces of its own, so that a master ends with it, and returns its output.
///
/// `dir` is its `$1`. A master refuses a data directory in memory, as /tmp may be.
fn on_own_machine(script: &str, dir: &Path) -> Result<String> {
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", script, "sh"]).arg(dir);
    let output = command.env("XEBEC_NO_SYSTEMD", "1").output()?;

    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn an_archive_of_the_last_release_is_restored_with_its_secrets_and_settings() -> Result<()> {
    const SCRIPT: &str = r#"set -e
        ip link set lo up; ip address add 192.0.2.1/32 dev lo
        echo "{dataDir: $1/data, backup: {directory: $1/backups}}" >"$1/config.yaml"
        "$XEBEC_BINARY" restore ../installer/testdata/0.2.0/backup.tar.gz --config-dir "$1" \
            --name m9 --address 192.0.2.1 --without-virtual-ip
        cd "$1/pki"; cat ../config.yaml
        curl --silent --noproxy '*' --retry 5 --insecure --cert admin.crt --key admin.key \
            https://192.0.2.1:6443/api/v1/namespaces/default/secrets/kept"#;

    let printed = on_own_machine(SCRIPT, tempfile::tempdir_in("/var/tmp")?.path())?;
    ensure!(printed.contains("serviceCIDR: 10.43.0.0/16") && printed.contains("\"Yg==\""), "{printed}");
    Ok(())
}

#[test]
fn a_master_that_boots_with_a_full_store_takes_the_virtual_ip() -> Result<()> {
    const BOOT: &str = r#"set -e; cd "$1"
        ip link set lo up; ip link add eth0 up type veth peer name switch; ip link set switch up
        ip address add 192.0.2.1/24 dev eth0
        maps() {
            address=$1; shift
            curl --silent --noproxy '*' --insecure --cert pki/admin.crt --key pki/admin.key "$@" \
                "https://$address:6443/api/v1/namespaces/default/configmaps"
        }
        create() { maps "$1" --header 'Content-Type: application/json' --data @large.json; }"#;
    const FILL: &str = r#"
        echo "{dataDir: $1/data, backup: {directory: $1/backups}, cluster: {virtualIP: 192.0.2.10},
            args: {store: [quota-backend-bytes=8000000]}}" >config.yaml
        "$XEBEC_BINARY" init --config-dir "$1" --name m1 --address 192.0.2.1 >/dev/null
        printf '{"metadata": {"generateName": "large-"}, "data": {"zeros": "%0200000d"}}' 0 >large.json
        for _ in $(seq 60); do create 192.0.2.1 >response; done
        cat response"#;
    const RESTART: &str = r#"
        "$XEBEC_BINARY" run master --config-dir "$1" >&2 &
        maps 192.0.2.10 --fail --retry 60 --retry-delay 1 --retry-all-errors --connect-timeout 2 --output list.json
        create 192.0.2.10"#;

    let dir = tempfile::tempdir_in("/var/tmp")?;
    for script in [FILL, RESTART] {
        let response = on_own_machine(&[BOOT, script].concat(), dir.path())?;
        ensure!(response.contains("database space exceeded"), "{response:.1000}");
    }
    Ok(())
}

#[test]
fn a_quota_that_has_filled_the_store_is_rolled_back_without_a_write() -> Result<()> {
    const SCRIPT: &str = r#"set -e; cd "$1"
        ip link set lo up; ip link add eth0 up type veth peer name switch; ip link set switch up
        ip address add 192.0.2.1/24 dev eth0
        dir=$1
        configure() { echo "{dataDir: $dir/data, backup: {directory: $dir/backups}, args: {store: [$1]}}" >config.yaml; }
        create() {
            curl --silent --noproxy '*' --insecure --cert pki/admin.crt --key pki/admin.key --output response --write-out '%{http_code}\n' \
                --header 'Content-Type: application/json' --data @large.json https://192.0.2.1:6443/api/v1/namespaces/default/configmaps
        }
        printf '{"metadata": {"generateName": "large-"}, "data": {"zeros": "%0200000d"}}' 0 >large.json

        configure ''; "$XEBEC_BINARY" init --config-dir "$dir" --name m1 --address 192.0.2.1 >/dev/null
        configure quota-backend-bytes=8000000; "$XEBEC_BINARY" config --config-dir "$dir" apply
        for _ in $(seq 60); do create; done | tail -1
        "$XEBEC_BINARY" config --config-dir "$dir" rollback
        create"#;

    let dir = tempfile::tempdir_in("/var/tmp")?;
    let printed = on_own_machine(SCRIPT, dir.path())?;
    ensure!(printed == "all masters run revision 2\n500\nall masters run revision 3\n201\n", "{printed}");
    Ok(())
}
