//! The slices of pods and of their parents, under the systemd driver (`man org.freedesktop.systemd1`).
//!
//! They are transient units, as a kubelet's: they have no drop-ins, and systemd forgets one when it stops. Removing a drop-in
//! would mark every unit of the machine as needing `daemon-reload`.
//!
//! - Each operation has its own connection, so that a restart of the bus needs no recovery.
//! - Without a system bus, `systemctl` reaches systemd by a private socket, but cannot make a transient slice. Such a slice's
//!   drop-ins stay in `/run` until the next boot, as do those of a slice that an earlier release has started.

use std::{
    io,
    path::{Path, PathBuf},
};

use futures::StreamExt as _;
use xebec_node_core::cgroup::{Config, Version};
use zbus::{OwnedObjectPath, Proxy, Variant, proxy::SignalStream};

use crate::{dbus, process};

const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";
/// The mode of a job: it cancels one that conflicts.
const REPLACE: &str = "replace";

type Properties = Vec<(&'static str, Variant<'static>)>;

pub(crate) struct Slices {
    pub(crate) systemctl: PathBuf,
    pub(crate) version: Version,
}

impl Slices {
    /// Starts a slice with these settings, or gives them to the one that runs.
    pub(crate) async fn start(&self, slice: &str, config: Config) -> io::Result<()> {
        let Some(manager) = self.manager().await else {
            self.set_with_systemctl(slice, config).await?;
            return self.systemctl(["start", slice]).await;
        };

        let properties = self.properties(config);
        dbus::with_deadline(slice, start(&manager, slice, &properties)).await
    }

    /// Changes the settings of a slice that was started.
    pub(crate) async fn update(&self, slice: &str, config: Config) -> io::Result<()> {
        match self.manager().await {
            Some(manager) => dbus::with_deadline(slice, set(&manager, slice, &self.properties(config))).await,
            None => self.set_with_systemctl(slice, config).await,
        }
    }

    /// Can be repeated.
    pub(crate) async fn stop(&self, slice: &str) -> io::Result<()> {
        match self.manager().await {
            Some(manager) => dbus::with_deadline(slice, stop(&manager, slice)).await,
            None => self.systemctl(["stop", slice]).await,
        }
    }

    async fn manager(&self) -> Option<Proxy<'static>> {
        // Another program stands for another systemd than the machine's.
        if self.systemctl != Path::new("systemctl") {
            return None;
        }

        let manager = dbus::manager("systemd1").await;
        manager.inspect_err(|error| tracing::debug!(%error, "no system bus; using systemctl")).ok()
    }

    fn properties(&self, config: Config) -> Properties {
        config.dbus_properties(self.version).into_iter().map(|(name, value)| (name, Variant::from(value))).collect()
    }

    async fn set_with_systemctl(&self, slice: &str, config: Config) -> io::Result<()> {
        let properties = config.systemd_properties(self.version);
        let command = ["set-property", "--runtime", slice].into_iter();
        self.systemctl(command.chain(properties.iter().map(String::as_str))).await
    }

    async fn systemctl(&self, arguments: impl IntoIterator<Item = &str>) -> io::Result<()> {
        let mut command = tokio::process::Command::new(&self.systemctl);
        process::output(command.args(arguments), &[], process::TIMEOUT).await.map(drop)
    }
}

async fn start(manager: &Proxy<'static>, slice: &str, properties: &Properties) -> zbus::Result<()> {
    let ended = ended_jobs(manager, slice).await?;
    let further_units: Vec<(&str, Properties)> = Vec::new();

    let job = match manager.call("StartTransientUnit", &(slice, REPLACE, properties, further_units)).await {
        // From before a restart of the agent.
        Err(error) if is(&error, UNIT_EXISTS) => {
            set(manager, slice, properties).await?;
            manager.call("StartUnit", &(slice, REPLACE)).await?
        }
        started => started?,
    };
    wait_for(ended, &job).await
}

async fn set(manager: &Proxy<'static>, slice: &str, properties: &Properties) -> zbus::Result<()> {
    let until_reboot = true;
    manager.call("SetUnitProperties", &(slice, until_reboot, properties)).await
}

async fn stop(manager: &Proxy<'static>, slice: &str) -> zbus::Result<()> {
    let ended = ended_jobs(manager, slice).await?;
    match manager.call("StopUnit", &(slice, REPLACE)).await {
        Err(error) if is(&error, NO_SUCH_UNIT) => Ok(()),
        stopped => wait_for(ended, &stopped?).await,
    }
}

/// Call it before the job is made, which may end at once. The signal's third argument is the unit.
async fn ended_jobs(manager: &Proxy<'static>, slice: &str) -> zbus::Result<SignalStream<'static>> {
    manager.receive_signal_with_args("JobRemoved", &[(2, slice)]).await
}

async fn wait_for(mut ended: SignalStream<'static>, job: &OwnedObjectPath) -> zbus::Result<()> {
    while let Some(signal) = ended.next().await {
        let (_id, path, _unit, result): (u32, OwnedObjectPath, String, String) = signal.body().deserialize()?;
        if path != *job {
            continue;
        }
        return if result == "done" {
            Ok(())
        } else {
            Err(zbus::Error::Failure(format!("the job's result is {result}")))
        };
    }
    Err(zbus::Error::Failure("the bus has closed the connection".to_owned()))
}

fn is(error: &zbus::Error, name: &str) -> bool {
    matches!(error, zbus::Error::MethodError(found, ..) if found.as_str() == name)
}
