//! Polling for the leaders of the store and of the control loops. It is sparse, because it takes the masters' CPU time.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::record::{CONTROLLERS, SCHEDULER, STORE, SharedRecord};
use crate::etcd::Etcd;

/// Terms and times of election show a change that happened between two polls.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// What a control loop logs when its term begins, and when it ends (`client/src/leadership.rs`).
const ELECTED: &str = "became the leader";
const DEPOSED: &str = "not the leader";

/// Follows the leader of the highest term. It never returns.
pub(super) async fn follow_store(members: Vec<(String, Etcd)>, record: SharedRecord) {
    let mut names = HashMap::new();
    let mut highest_term = 0;

    loop {
        let responses = join_all(members.iter().map(|(_, etcd)| timeout(STATUS_TIMEOUT, etcd.status()))).await;
        let mut statuses = Vec::new();
        for ((name, _), response) in members.iter().zip(responses) {
            if let Ok(Ok(status)) = response {
                names.extend(status.header.map(|header| (header.member_id, name)));
                statuses.push(status);
            }
        }

        for status in statuses {
            if let Some(leader) = names.get(&status.leader)
                && status.raft_term >= highest_term
            {
                highest_term = status.raft_term;
                record.observe(STORE, Some(format!("{leader} in term {highest_term}")));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Follows the leaders of the scheduler and the controllers in the masters' logs, which are given with their names. It never
/// returns.
///
/// Their Leases would not do: one does not change when a master loses a leadership and wins it again.
pub(super) async fn follow_control_loops(logs: Vec<(String, PathBuf)>, record: SharedRecord) {
    loop {
        let read = |(name, path): &(String, PathBuf)| {
            Some((name.clone(), String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned()))
        };
        if let Some(texts) = logs.iter().map(read).collect::<Option<Vec<_>>>() {
            for (role, leadership) in [(SCHEDULER, "kube-scheduler"), (CONTROLLERS, "kube-controller-manager")] {
                record.observe(role, leader(&texts, leadership));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The master that was elected last, and when, unless its term has ended.
fn leader(logs: &[(String, String)], leadership: &str) -> Option<String> {
    let field = format!("leadership=\"{leadership}\"");
    let terms = logs.iter().filter_map(|(master, log)| {
        let (before, after) = log.rsplit_once(&format!("{ELECTED} {field}"))?;
        let time = before.lines().next_back()?.split(' ').next()?;
        Some((time, master, after.contains(&format!("{DEPOSED} {field}"))))
    });

    let (time, master, has_ended) = terms.max()?;
    (!has_ended).then(|| format!("{master} since {time}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(master: &str, lines: &[(u32, &str)]) -> (String, String) {
        let line = |(time, message): &(u32, &str)| format!("T{time}  INFO client: {message} leadership=\"a\" more=1\n");
        (master.to_owned(), lines.iter().map(line).collect())
    }

    #[test]
    fn a_master_that_is_elected_again_has_a_new_term() {
        let standby = log("m2", &[(2, DEPOSED)]);
        let leader_after = |lines: &[(u32, &str)]| leader(&[log("m1", lines), standby.clone()], "a");

        assert_eq!(leader_after(&[(1, ELECTED)]).unwrap(), "m1 since T1");
        assert_eq!(leader_after(&[(1, ELECTED), (3, DEPOSED)]), None);
        assert_eq!(leader_after(&[(1, ELECTED), (3, DEPOSED), (4, ELECTED)]).unwrap(), "m1 since T4");
    }

    #[test]
    fn the_latest_election_counts_although_the_former_leader_has_not_noticed() {
        let logs = [log("m1", &[(1, ELECTED)]), log("m2", &[(5, ELECTED)])];
        assert_eq!(leader(&logs, "a").unwrap(), "m2 since T5");
        assert_eq!(leader(&logs, "b"), None);
    }
}
