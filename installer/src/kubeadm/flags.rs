//! Which of the old flags Xebec supports. Its components decide that themselves, on a trial master in a temporary directory.

use anyhow::Result;
use xebec_installer_core::{
    args,
    kubeadm::{Component, StaticPod, Treatment},
};

use super::{named_files, source::Source};
use crate::{
    commands::CheckArgs,
    machine::{self, Machine, config::Args},
};

#[derive(Clone, Copy)]
pub struct Flag<'a> {
    pod: &'a StaticPod,
    arg: &'a str,
}

#[derive(Default)]
pub struct Verdicts<'a> {
    pub kept: Vec<Flag<'a>>,
    /// The component, the flag and the reason.
    pub unsupported: Vec<[String; 3]>,
}

impl Flag<'_> {
    fn name(&self) -> &str {
        args::split(self.arg).0
    }

    fn list<'a>(&self, args: &'a mut Args) -> &'a mut Vec<String> {
        match self.pod.component {
            Component::ApiServer => &mut args.apiserver,
            Component::ControllerManager => &mut args.controllers,
            Component::Scheduler => &mut args.scheduler,
            Component::Etcd => &mut args.store,
        }
    }

    fn row(&self, reason: &str) -> [String; 3] {
        [self.pod.component.name().to_owned(), format!("--{}", self.name()), reason.to_owned()]
    }
}

/// The machine with these flags in its configuration, and their files on its disk.
pub fn add(source: &Source, flags: &[Flag], machine: &Machine) -> Result<Machine> {
    let mut added = machine.clone();
    for flag in flags {
        flag.list(&mut added.config.args).push(named_files::copy(source, flag.pod, flag.arg, machine)?);
    }
    Ok(added)
}

/// Fails if the components would not start with the trial master's configuration.
pub async fn check(trial: &Machine, check_args: CheckArgs) -> Result<()> {
    check_args(&trial.config)?;
    machine::trial::check(trial).await
}

/// A flag that the operator's config.yaml has replaces the old one.
pub async fn examine<'a>(source: &'a Source, trial: &Machine, check_args: CheckArgs) -> Result<Verdicts<'a>> {
    let mut verdicts = Verdicts::default();
    let mut own = trial.config.args.clone();
    let mut open = Vec::new();
    for flag in source.pods().flat_map(|pod| pod.args.iter().map(move |arg| Flag { pod, arg })) {
        match flag.pod.treatment(flag.name(), &source.pki_dir) {
            Treatment::Keep if args::value(flag.list(&mut own), flag.name()).is_none() => open.push(flag),
            Treatment::Keep | Treatment::Replace => {}
            Treatment::Reject => verdicts.unsupported.push(flag.row("an installed master has only the default")),
        }
    }

    if check(&add(source, &open, trial)?, check_args).await.is_ok() {
        return Ok(Verdicts { kept: open, ..verdicts });
    }
    check(trial, check_args).await?;

    // Alone; in pairs, for flags that need each other; and alone again, for those that need such a pair.
    let indexes = 0..open.len();
    let singles = indexes.clone().map(|index| vec![index]);
    let pairs = indexes.flat_map(|second| (0..second).map(move |first| vec![first, second]));
    let mut reasons = vec![Some(String::new()); open.len()];
    for group in singles.clone().chain(pairs).chain(singles) {
        if group.iter().any(|index| reasons[*index].is_none()) {
            continue;
        }

        let tried = (0..open.len()).filter(|index| reasons[*index].is_none() || group.contains(index));
        let tried: Vec<_> = tried.map(|index| open[index]).collect();
        let reason = check(&add(source, &tried, trial)?, check_args).await.err().map(|error| first_line(&error));
        for index in group {
            reasons[index].clone_from(&reason);
        }
    }

    for (flag, reason) in open.into_iter().zip(reasons) {
        match reason {
            Some(reason) => verdicts.unsupported.push(flag.row(&reason)),
            None => verdicts.kept.push(flag),
        }
    }
    Ok(verdicts)
}

/// The cause alone, without clap's usage.
fn first_line(error: &anyhow::Error) -> String {
    // Unlike its source, clap's error names the value.
    let cause = error.chain().find(|cause| cause.is::<clap::Error>()).unwrap_or(error.root_cause()).to_string();
    let paragraph = cause.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    let reason = paragraph.split_once("-arg: ").map_or(paragraph, |(_, rest)| rest);
    reason.split_whitespace().collect::<Vec<_>>().join(" ")
}
