//! One planned occurrence of any fault, and what it is carried out on.

use std::fmt;

use anyhow::{Context as _, Result};
use xebec_chaos_core::checks::COMMAND_DETAIL;

use super::{
    FaultAction, command::CommandFault, degraded::Degraded, full_store, gray::Gray, old_image::OldImage,
    partial::Partial, silent::Silent,
};
use crate::{own_command::CommandEnvironment, run::Recorder, stores::Hosts};

/// The system under test, as faults see it.
pub(crate) struct FaultTarget<'run> {
    /// `None` if the run did not start it.
    pub(crate) hosts: Option<&'run Hosts>,
    pub(crate) recorder: &'run Recorder,
    pub(crate) environment: &'run CommandEnvironment,
}

/// A fault to inject. Its `Display` text is its `detail` in the history, from which the availability checker reads what is
/// out of order.
pub(crate) enum Injection {
    Action(FaultAction),
    Degraded(Degraded),
    Partial(Partial),
    FullStore,
    Gray(Gray),
    OldImage(OldImage),
    Silent(Silent),
    Command(CommandFault),
}

impl FaultTarget<'_> {
    pub(crate) fn hosts(&self) -> Result<&Hosts> {
        self.hosts.context("the run did not start the members")
    }
}

impl Injection {
    pub(crate) async fn inject(&mut self, target: &FaultTarget<'_>) -> Result<()> {
        match self {
            Self::Action(action) => action.inject(target.hosts()?).await,
            Self::Degraded(degraded) => degraded.inject(target.hosts()?),
            Self::Partial(partial) => partial.inject(target.hosts()?).await,
            Self::FullStore => full_store::inject(target.hosts()?).await,
            Self::Gray(gray) => gray.inject(target.hosts()?),
            Self::OldImage(image) => image.inject(target.hosts()?).await,
            Self::Silent(silent) => silent.inject(target.hosts()?),
            Self::Command(command) => command.inject(target).await,
        }
    }

    /// Heals the fault, even after a partly failed [`Self::inject`].
    pub(crate) async fn heal(&mut self, target: &FaultTarget<'_>) -> Result<()> {
        match self {
            Self::Action(action) => action.heal(target.hosts()?).await,
            Self::Degraded(degraded) => degraded.heal(target.hosts()?),
            Self::Partial(partial) => partial.heal(target.hosts()?).await,
            Self::FullStore => full_store::heal(target.hosts()?, target.recorder).await,
            Self::Gray(gray) => gray.heal(target.hosts()?),
            Self::OldImage(image) => image.heal(target.hosts()?).await,
            Self::Silent(silent) => silent.heal(target.hosts()?),
            Self::Command(command) => command.heal(target).await,
        }
    }
}

impl fmt::Display for Injection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Action(action) => action.fmt(out),
            Self::Degraded(degraded) => degraded.fmt(out),
            Self::Partial(partial) => partial.fmt(out),
            Self::FullStore => out.write_str("all members"),
            Self::Gray(gray) => gray.fmt(out),
            Self::OldImage(image) => image.fmt(out),
            Self::Silent(silent) => silent.fmt(out),
            Self::Command(_) => out.write_str(COMMAND_DETAIL),
        }
    }
}
