//! The flags of `init` and `join` for the machine's node.

use anyhow::{Result, ensure};
use clap::Args;
use xebec_api::typed::node_labels;
use xebec_installer_core::args;

use crate::{
    files,
    machine::{ALLOW_UPGRADES_FILE, Machine},
};

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

#[derive(Args, Clone, Default, PartialEq, Eq)]
pub struct NodeFlags {
    /// A label with which the Node registers. Repeatable
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    node_label: Vec<String>,
    /// A taint with which the Node registers. Repeatable
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',')]
    node_taint: Vec<String>,
    /// Let `xebec upgrade --nodes` replace this node's program with the masters'
    #[arg(long)]
    allow_upgrades: bool,
}

impl NodeFlags {
    pub(super) fn check(&self, is_node: bool) -> Result<()> {
        ensure!(
            is_node || *self == Self::default(),
            "on a master, --node-label, --node-taint and --allow-upgrades need --with-node"
        );
        for label in &self.node_label {
            let key = label.split_once('=').map_or("", |(key, _)| key);
            ensure!(!key.is_empty(), "--node-label {label} is not KEY=VALUE");
            ensure!(
                !node_labels::is_reserved(key),
                "a node may not give itself the label {key}; once it has joined, run `kubectl label node NAME {label}`"
            );
        }
        for taint in &self.node_taint {
            let has_effect = taint.split_once(':').is_some_and(|(_, effect)| EFFECTS.contains(&effect));
            ensure!(has_effect, "--node-taint {taint} must end in a colon and one of {}", EFFECTS.join(", "));
        }
        Ok(())
    }

    /// Gives them to a node that is about to start. They replace the labels or taints of its configuration.
    pub(super) fn apply(&self, machine: &mut Machine) -> Result<()> {
        let entries = &mut machine.config.args.node;
        for (flag, values) in [("node-labels", &self.node_label), ("register-with-taints", &self.node_taint)] {
            let wanted = values.join(",");
            if values.is_empty() || args::value(entries, flag) == Some(&wanted) {
                continue;
            }

            if machine.installation.node.is_some() {
                errln!("warning: {flag} counts when a Node registers; change one that exists with kubectl");
            }
            entries.retain(|arg| args::split(arg).0 != flag);
            entries.push(format!("{flag}={wanted}"));
        }

        if self.allow_upgrades {
            files::write(&machine.dir.join(ALLOW_UPGRADES_FILE), "")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn the_flags_replace_what_the_configuration_says_and_need_a_node() {
        let (dir, mut machine) = testing::machine("args: {node: [node-labels=a=0, max-pods=9]}");
        let mut flags = NodeFlags { node_label: vec!["a=1".into(), "b=".into()], ..NodeFlags::default() };
        flags.apply(&mut machine).unwrap();
        assert_eq!(machine.config.args.node, ["max-pods=9", "node-labels=a=1,b="]);
        assert!(!dir.path().join(ALLOW_UPGRADES_FILE).exists());

        assert!(flags.check(true).is_ok() && flags.check(false).is_err());
        flags.node_taint.push("gpu=yes".into());
        assert!(flags.check(true).is_err());
    }
}
