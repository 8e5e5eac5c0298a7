//! `xebec status`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;

use super::{member, print_table};
use crate::{
    Role,
    machine::{
        Machine,
        keys::Keys,
        records::{MASTERS_PREFIX, MasterStatus},
        service::Service,
        store_client::StoreClient,
    },
};

/// Certificates are renewed with 121 days left, so less than this means that renewal is failing, or that a CA is ending.
const CERTIFICATES_WARNING: SignedDuration = SignedDuration::from_hours(90 * 24);
const LEADERSHIPS: [(&str, &str); 3] =
    [("scheduler", "kube-scheduler"), ("controllers", "kube-controller-manager"), ("virtual-ip", "xebec-virtual-ip")];

/// One master, as far as it decides what the operator should do.
struct Master {
    name: String,
    is_healthy: bool,
    alarms: Vec<String>,
    /// What it last reported; nothing without a quorum.
    status: MasterStatus,
}

pub(super) async fn run(machine: &Machine) -> Result<()> {
    let store = StoreClient::local(machine)?;
    let log = Service::new(machine, Role::Master).log();
    let states = store.member_states().await.with_context(|| format!("this master does not respond (log: {log})"))?;
    let (mut reports, mut leaders) = (BTreeMap::<String, MasterStatus>::new(), Vec::new());
    if states.iter().any(|state| state.is_leader()) {
        reports = store.list(MASTERS_PREFIX).await?;
        let leases = Api::<Lease>::namespaced(machine.client().await?, "kube-system");
        for (what, lease) in LEADERSHIPS {
            leaders.extend(
                leases.get_opt(lease).await?.and_then(|lease| lease.spec?.holder_identity).map(|holder| (holder, what)),
            );
        }
    }
    let newest = states.iter().flat_map(|state| &state.status).map(|status| status.raft_index).max().unwrap_or(0);
    let (mut masters, mut rows) = (Vec::new(), Vec::new());
    for state in &states {
        let (name, raft) = (member::name(&state.member), state.status.as_ref().ok());
        let status = reports.remove(&name).unwrap_or_default();
        let leads: Vec<_> = leaders.iter().filter(|(holder, _)| *holder == name).map(|(_, what)| *what).collect();
        let cells = [
            Some(name.clone()),
            Some(member::role(state).to_owned()),
            raft.map(|raft| newest.saturating_sub(raft.raft_applied_index).to_string()),
            Some(status.version.clone()),
            status.certificates_expire.map(|end| end.strftime("%Y-%m-%d").to_string()),
            status.last_backup.map(|taken| format!("{taken:.0}")),
            Some(leads.join(",")),
        ];
        rows.push(cells.map(|cell| cell.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".into())));
        masters.push(Master {
            name,
            is_healthy: state.is_healthy(),
            alarms: raft.map(|raft| raft.errors.clone()).unwrap_or_default(),
            status,
        });
    }
    print_table(["MASTER", "STORE", "LAG", "VERSION", "CERTIFICATES END", "LAST BACKUP", "LEADS"], rows);
    let mut advice = advice(&masters, machine.config.backup.interval, Timestamp::now());
    if Keys::load(machine)?.shared.rotation.is_some() {
        advice.push("A rotation is not finished: run `xebec certs rotate`.".into());
    }
    println!("\n{}", if advice.is_empty() { "Nothing needs attention.".into() } else { advice.join("\n") });
    ensure!(
        masters.iter().all(|master| master.is_healthy && master.alarms.is_empty()),
        "the control plane is degraded"
    );
    Ok(())
}

/// What to do, the most urgent first.
fn advice(masters: &[Master], backup_interval: SignedDuration, now: Timestamp) -> Vec<String> {
    if !masters.iter().any(|master| master.is_healthy) {
        return vec!["The store has no quorum: start the other masters, or if they are lost, run `xebec restore --from-this-master`.".into()];
    }
    let mut advice = Vec::new();
    for Master { name, is_healthy, alarms, status } in masters {
        if !is_healthy {
            advice.push(format!(
                "{name} is down: start it, or replace it with `xebec member remove {name}` and `xebec join`."
            ));
            continue;
        }
        advice.extend(alarms.iter().map(|alarm| format!("{name} reports `{alarm}`: see the troubleshooting page.")));
        if status.certificates_expire.is_some_and(|end| end.duration_since(now) < CERTIFICATES_WARNING) {
            advice.push(format!("{name} has a certificate that ends within 90 days: run `xebec certs check` there."));
        }
        advice.extend(status.backup_error.iter().map(|error| format!("{name} failed to take a backup: {error}")));
    }
    let newest = masters.iter().filter_map(|master| master.status.last_backup).max();
    if !backup_interval.is_zero() && newest.is_none_or(|taken| now.duration_since(taken) / 2 > backup_interval) {
        advice.push("There is no recent backup: run `xebec backup`.".into());
    }
    let mut versions = masters.iter().map(|master| &master.status.version).filter(|version| !version.is_empty());
    if versions.next().is_some_and(|first| versions.any(|other| other != first)) {
        advice.push("The masters run different versions: finish the upgrade.".into());
    }
    if masters.len() < 3 {
        advice.push("The cluster does not survive the loss of a master: add masters, to three, with `xebec token create --role master`.".into());
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advised(change: impl Fn(&mut Vec<Master>)) -> String {
        let day = |day: i64| Timestamp::from_second(day * 86_400).ok();
        let status = MasterStatus {
            version: "1".into(),
            certificates_expire: day(400),
            last_backup: day(100),
            ..MasterStatus::default()
        };
        let master =
            |name: &str| Master { name: name.into(), is_healthy: true, alarms: Vec::new(), status: status.clone() };
        let mut masters = ["m1", "m2", "m3"].map(master).into();
        change(&mut masters);
        advice(&masters, SignedDuration::from_hours(6), day(100).unwrap()).join("\n")
    }

    #[test]
    fn each_problem_has_its_advice() {
        assert_eq!(advised(|_| {}), "");
        assert!(advised(|all| all[1].is_healthy = false).contains("`xebec member remove m2`"));
        assert!(
            advised(|all| all.iter_mut().for_each(|one| one.is_healthy = false)).starts_with("The store has no quorum")
        );
        assert!(advised(|all| all.truncate(2)).contains("add masters"));
        assert!(advised(|all| all[2].status.version = "2".into()).contains("different versions"));
        assert!(
            advised(|all| all[0].status.certificates_expire = all[0].status.last_backup)
                .starts_with("m1 has a certificate")
        );
        assert!(
            advised(|all| all.iter_mut().for_each(|one| one.status.last_backup = None)).contains("no recent backup")
        );
    }
}
