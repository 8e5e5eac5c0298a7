//! Patroni: three PostgreSQL servers that elect their primary through an Endpoints object.

use std::{thread, time::Duration};

use anyhow::Result;

use crate::{
    conformance::programs,
    lifecycle::hosts::Host,
    scenarios::{ingress::NODE_ADDRESSES, testbed::Testbed},
};

/// Inserts a row, and notes it once it is committed.
pub const INSERT: &str = r#"id=$(date +%s%N); sh sql "insert into writes values ($id)"; echo $id >>committed"#;
const PRIMARY: &str = "kubectl get pods -l app=patroni,role=primary -o jsonpath={.items[0].metadata.name}";
const REQUIRE_REPLICAS: &str = r#"
    test "$(sh sql "select count(*) from pg_stat_replication where state = 'streaming'")" = 2
    test "$(sh sql "select count(*) from pg_stat_replication where sync_state = 'sync'")" = 1"#;
/// Patroni's default `ttl`: a primary that cannot renew its lock has lost it by then.
const LOCK_TTL: Duration = Duration::from_secs(30);

pub fn deploy(testbed: &Testbed, client: &Host) -> Result<()> {
    let psql = programs::patroni()?.join("bin/psql");
    client.script(&format!(
        r#"password=$(openssl rand -hex 16)
           kubectl create secret generic patroni --from-literal=password=$password
           echo PGPASSWORD=$password 'timeout 20 {psql:?} -h {} -p 30432 -U postgres -Atq -c "$1"' >sql"#,
        NODE_ADDRESSES[0]
    ))?;
    super::apply(client, include_str!("patroni.yaml"))?;

    client.script("kubectl rollout status statefulset/patroni --timeout=5m")?;
    client.eventually(REQUIRE_REPLICAS)?;
    client.script("sh sql 'create table writes (id bigint)'")?;
    testbed.report(&format!("Patroni replicates PostgreSQL {}", client.script("sh sql 'show server_version'")?));
    Ok(())
}

pub fn require_same_primary(testbed: &Testbed, client: &Host) -> Result<()> {
    thread::sleep(LOCK_TTL);
    // The name of a WAL file begins with its timeline, and each promotion starts a new one.
    client.script("sh sql 'select pg_walfile_name(pg_current_wal_lsn())' | grep ^00000001")?;
    testbed.report("Patroni has kept its first primary");
    Ok(())
}

/// Deletes the primary's pod on a cordoned node, so that a replica is promoted and the volume moves, and then grows that volume.
pub fn move_primary(testbed: &Testbed, client: &Host) -> Result<()> {
    let former = client.script(PRIMARY)?;
    client.script(&format!(
        "kubectl exec {former} -- touch /data/marker
         kubectl cordon $(kubectl get pod {former} -o jsonpath={{.spec.nodeName}})
         kubectl delete pod {former}"
    ))?;

    client.eventually(&format!("primary=$({PRIMARY}); test $primary != {former}"))?;
    client.eventually(REQUIRE_REPLICAS)?;
    client.script(&format!("kubectl exec {former} -- ls /data/marker"))?;
    let rows =
        client.script("sh sql 'select id from writes' >rows; ! grep -vxFf rows committed && wc -l <committed")?;
    testbed
        .report(&format!("a new primary has all {rows} committed rows, and {former} has its volume on the other node"));

    client
        .script(&format!("kubectl patch pvc data-{former} -p 'spec: {{resources: {{requests: {{storage: 3Gi}}}}}}'"))?;
    client.eventually(&format!("kubectl exec {former} -- df -m /data | awk 'END {{exit $2 + 0 < 2900}}'"))?;
    testbed.report("the volume has grown while it is mounted");
    Ok(())
}
