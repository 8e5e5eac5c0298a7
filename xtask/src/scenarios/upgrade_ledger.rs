//! What an upgrade must not lose or open: a StatefulSet on local volumes, behind a NetworkPolicy.
//!
//! Each step of the upgrade adds a volume, and gives all volumes new pods. So every mix of releases mounts what every earlier mix has
//! made. A client that the policy forbids tries to connect throughout.

use std::{collections::BTreeMap, fs};

use anyhow::{Result, ensure};

use crate::lifecycle::hosts::Host;

const CONNECT: &str = "nc -w 1 $LEDGER_SERVICE_HOST 80 </dev/null";
const ROLLED_OUT: &str = "kubectl rollout status statefulset/ledger --timeout=2m";

pub(super) struct Ledger<'host> {
    operator: &'host Host,
    /// By ordinal, what a volume's first pod wrote to it.
    ids: BTreeMap<usize, String>,
    blocked_attempts: usize,
}

impl<'host> Ledger<'host> {
    pub(super) fn deploy(operator: &'host Host) -> Result<Self> {
        fs::write(operator.dir.join("lib/ledger.yaml"), include_str!("upgrade-ledger.yaml"))?;
        operator.script("kubectl apply -f ledger.yaml")?;
        operator.eventually(ROLLED_OUT)?;

        let keep_trying = format!("while :; do ({CONNECT} && echo connected || echo blocked) & sleep 0.2; done");
        operator.script(&format!(
            "kubectl run allowed --image=busybox:1 --labels=role=allowed -- sleep 86400
             kubectl run forbidden --image=busybox:1 -- sh -c '{keep_trying}'"
        ))?;
        operator.eventually("kubectl logs forbidden | grep -q .")?;

        let mut ledger = Self { operator, ids: BTreeMap::new(), blocked_attempts: 0 };
        ledger.check_volumes(1)?;
        ledger.check_policy()?;
        Ok(ledger)
    }

    /// Adds a volume, replaces all pods, and returns what it has seen.
    pub(super) fn check(&mut self) -> Result<String> {
        let replicas = self.ids.len() + 1;
        self.operator.eventually(&format!("kubectl scale statefulset/ledger --replicas={replicas}"))?;
        self.operator.eventually("kubectl delete pods --selector=app=ledger")?;

        self.check_volumes(replicas)?;
        self.check_policy()?;
        Ok(format!("{replicas} volumes have their data; all {} forbidden connections failed", self.blocked_attempts))
    }

    fn check_volumes(&mut self, replicas: usize) -> Result<()> {
        for ordinal in 0..replicas {
            let found = self.operator.eventually(&format!("kubectl exec ledger-{ordinal} -- grep . /data/id"))?;
            let first = self.ids.entry(ordinal).or_insert_with(|| found.clone());
            ensure!(*first == found, "ledger-{ordinal} has started on another directory");
        }
        Ok(())
    }

    fn check_policy(&mut self) -> Result<()> {
        self.operator.eventually(&format!("kubectl exec allowed -- sh -c '{CONNECT}'"))?;

        let log = self.operator.eventually("kubectl logs forbidden")?;
        let count = |outcome: &str| log.lines().filter(|line| *line == outcome).count();
        ensure!(count("connected") == 0, "{} forbidden connections have succeeded", count("connected"));
        ensure!(count("blocked") > self.blocked_attempts, "the forbidden client has stopped trying");

        self.blocked_attempts = count("blocked");
        Ok(())
    }
}
