//! The death of the leading master in the middle of a program's job.

use std::thread;

use anyhow::{Context as _, Result, ensure};

use crate::{conformance::cluster::IsolatedCluster, scenarios::workstation::Workstation};

const ALL_MASTERS_READY: &str =
    "for host in 11 12 13; do kubectl --server=https://10.77.0.$host:6443 get --raw /readyz; done";

pub struct Failover<'a> {
    pub workstation: &'a Workstation,
    pub cluster: &'a IsolatedCluster,
}

impl Failover<'_> {
    /// Starts `job`, and kills the store's leader once the commands of `has_begun` succeed. It returns only after the job has ended.
    pub fn during(&self, has_begun: &str, job: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let leader = self.leader()?;

        let result = thread::scope(|scope| {
            let job = scope.spawn(job);
            let killed = self.workstation.eventually(has_begun).and_then(|_| {
                self.cluster.host(&["kill", &leader])?;
                self.workstation.report(&format!("{leader} is killed"));
                ensure!(!job.is_finished(), "the job ended before the master did, which tests nothing");
                Ok(())
            });
            job.join().ok().context("the job panicked")?.and(killed)
        });

        let restarted = self.cluster.host(&["start", &leader]);
        result.and(restarted)?;
        self.workstation.eventually(ALL_MASTERS_READY).map(drop)
    }

    /// As [`Self::during`], for a program in the pods with this `kubectl get` selection. None of them may restart.
    pub fn beside_pods(&self, pods: &str, has_begun: &str, job: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let query =
            format!("kubectl get pods {pods} -o jsonpath='{{.items[*].status.containerStatuses[*].containerID}}'");
        let before = self.workstation.script(&query)?;
        ensure!(!before.is_empty(), "there are no pods {pods}");

        self.during(has_begun, job)?;

        let after = self.workstation.eventually(&query)?;
        ensure!(before == after, "a container of the pods {pods} has restarted");
        Ok(())
    }

    fn leader(&self) -> Result<String> {
        let listing = self.cluster.host(&["list"])?;
        let leader = listing.lines().find(|line| line.contains("leads: store")).and_then(|line| line.split(' ').next());
        Ok(leader.with_context(|| format!("the store has no leader: {listing}"))?.to_owned())
    }
}
