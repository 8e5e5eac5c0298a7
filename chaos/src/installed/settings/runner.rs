//! One round for each setting: edit one master's file, apply it, watch the clients, and return to the first configuration.
//!
//! A violation does not end the run, so that one run scores all settings. A cluster that does not recover ends it.

use std::{
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use xebec_installer_core::setting_classes::Setting;

use super::verdict::{self, Ending, Verdict};
use crate::installed::{
    cluster::{Ended, SERVE_MAX, STEP_MAX, words},
    host::Host,
    testbed::Testbed,
};

/// The command's own limit for each of three masters, and some more.
const APPLY_MAX: Duration = Duration::from_secs(1_200);
/// `RestartSec` of the master's unit.
const RESTART_PAUSE: Duration = Duration::from_secs(2);
/// What the command says of a setting that it leaves to the operator.
const MUST_RESTART: &str = "restart its services";

struct Run<'run> {
    testbed: &'run Testbed<'run>,
    harm_time: Duration,
    /// Held while a master is stopped or started, so that none is started twice.
    services: Mutex<()>,
}

pub(in crate::installed) fn run(
    testbed: &Testbed<'_>,
    chosen: &[Setting],
    harm_time: Duration,
    seed: u64,
) -> Result<()> {
    let run = Run { testbed, harm_time, services: Mutex::default() };
    let violated = thread::scope(|scope| {
        let rounds = scope.spawn(|| run.play_all(chosen, seed));

        // As systemd does: a master that falls back to its last good files may have to exit first.
        while !testbed.wait(RESTART_PAUSE, || rounds.is_finished())? {
            let _services = run.services.lock().unwrap_or_else(PoisonError::into_inner);
            if let Err(error) = testbed.cluster.hosts.iter().try_for_each(Host::start) {
                tracing::warn!(error = format!("{error:#}"), "failed to start a master");
            }
        }
        rounds.join().map_err(|_| anyhow!("a thread of the run panicked"))?
    })?;

    println!("{} settings, {} violations", chosen.len(), violated.len());
    ensure!(violated.is_empty(), "violated by {}", violated.join(","));
    println!("passed");
    Ok(())
}

impl Run<'_> {
    /// Returns the names of the settings with a violation.
    fn play_all(&self, chosen: &[Setting], seed: u64) -> Result<Vec<&'static str>> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut violated = Vec::new();
        for setting in chosen {
            let master = self.testbed.cluster.hosts.choose(&mut rng).context("there is no master")?;
            self.testbed.report(&format!("{} on {}: {}", setting.name, master.name, setting.value));

            let verdict = self.play(setting, master).with_context(|| format!("with {}", setting.name))?;
            if !matches!(verdict, Verdict::Holds(_)) {
                violated.push(setting.name);
            }
        }
        Ok(violated)
    }

    fn play(&self, setting: &Setting, master: &Host) -> Result<Verdict> {
        let patch = patch(setting, master)?;
        master.write_config(|config| merge(config, &patch))?;
        let Ended { is_success, output } = self.apply(master, "config apply")?;

        let ending = Ending::of(is_success, &output);
        let verdict = verdict::judge(setting.class, ending, self.harm_after(ending)?);
        self.testbed.report(&format!("  {verdict}"));

        master.write_config(|_| {})?;
        if ending != Ending::Refused {
            self.take_back(master).context("failed to return to the first configuration")?;
        }
        Ok(verdict)
    }

    fn apply(&self, master: &Host, command: &str) -> Result<Ended> {
        let ended = self.testbed.cluster.wait(&mut master.spawn(&words(command))?, APPLY_MAX)?;
        if ended.is_success && ended.output.contains(MUST_RESTART) {
            self.restart(master)?;
        }
        Ok(ended)
    }

    /// Harm during the trial is its price, so the clients get a minute to recover. A value that stays may also harm later.
    fn harm_after(&self, ending: Ending) -> Result<Option<String>> {
        if let Err(harm) = self.testbed.wait_until_served(self.harm_time.max(SERVE_MAX)) {
            ensure!(!self.testbed.is_over(), "interrupted");
            return Ok(Some(format!("{harm:#}")));
        }
        if ending == Ending::Refused { Ok(None) } else { self.testbed.wait_for_harm(self.harm_time) }
    }

    fn take_back(&self, master: &Host) -> Result<()> {
        let is_applied = self.apply(master, "config apply --force")?.is_success;
        if is_applied && self.testbed.wait_until_served(SERVE_MAX).is_ok() {
            return Ok(());
        }

        // Any restart applies an edit, also where the command cannot work any more.
        for master in &self.testbed.cluster.hosts {
            ensure!(!self.testbed.is_over(), "interrupted");
            master.write_config(|_| {})?;
            self.restart(master)?;
        }
        self.testbed.wait_until_served(STEP_MAX)
    }

    fn restart(&self, master: &Host) -> Result<()> {
        let _services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        master.service().stop()?;
        master.start()
    }
}

/// The merge patch of config.yaml, with this master's directories.
fn patch(setting: &Setting, master: &Host) -> Result<Value> {
    let text = match setting.flag() {
        Some((component, _)) => json!({"args": {component: setting.entries()}}).to_string(),
        None => setting.value.to_owned(),
    };
    let text = text.replace("PKI/", &format!("{}/pki/", master.config_dir().display()));
    Ok(serde_json::from_str(&text.replace("DIR/", &format!("{}/", master.disk.mountpoint().display())))?)
}

fn merge(target: &mut Value, patch: &Value) {
    match patch.as_object() {
        Some(fields) if target.is_object() => {
            for (key, value) in fields {
                merge(&mut target[key], value);
            }
        }
        _ => target.clone_from(patch),
    }
}
