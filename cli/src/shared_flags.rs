//! The flags that several Kubernetes components have in common.

use clap::Args;
use xebec_client::features::FeatureFlags;
use xebec_store::LogLevel;

use crate::master::overrides::Overrides;

/// The verbosity from which Kubernetes' conventions speak of debug output.
const DEBUG_VERBOSITY: u32 = 4;

/// A component's own flags, and those of all.
#[derive(Args, Debug)]
pub(crate) struct Component<F: Args, V: Args = NoFlags> {
    #[command(flatten)]
    pub(crate) own: F,
    /// Log verbosity: 4 and above add debug lines. XEBEC_LOG takes precedence
    #[arg(short, long, value_name = "LEVEL", default_value_t = 0)]
    v: u32,
    /// The flags of version and features, unless they are among its own.
    #[command(flatten)]
    pub(crate) features: V,
}

#[derive(Args, Debug)]
pub(crate) struct NoFlags {}

pub(crate) type Apiserver = Component<xebec_apiserver::Flags>;
pub(crate) type Scheduler = Component<xebec_scheduler::Flags>;
pub(crate) type Controllers = Component<xebec_controllers::Flags>;
pub(crate) type CloudController = Component<xebec_controllers::cloud_manager::Flags, FeatureFlags>;
pub(crate) type Node = Component<xebec_node::Flags>;

impl CloudController {
    /// It follows no gate.
    pub(crate) fn warn_of_ineffective(&self) {
        self.features.warn_of_ineffective("cloud-controller", &[]);
    }
}

impl<F: Args, V: Args> Component<F, V> {
    pub(crate) fn log_level(&self) -> LogLevel {
        if self.v >= DEBUG_VERBOSITY { LogLevel::Debug } else { LogLevel::Info }
    }

    /// Whether `flag=value` arguments ask for debug lines. Invalid ones are reported when the component starts.
    pub(crate) fn is_verbose(args: &[String]) -> bool {
        let parsed = Overrides::new::<Self>("component", args).and_then(|overrides| overrides.over_defaults::<Self>());
        parsed.is_ok_and(|flags| flags.v >= DEBUG_VERBOSITY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_component_takes_a_verbosity_and_only_the_gates_that_hold() {
        for is_verbose in [Apiserver::is_verbose, Scheduler::is_verbose, Controllers::is_verbose, Node::is_verbose] {
            assert!(is_verbose(&["v=4".into(), "feature-gates=NodeSwap=true,GangScheduling=false".into()]));
            assert!(!is_verbose(&["v=2".into()]));
        }

        let overrides = Overrides::new::<Node>("node", &["feature-gates=GangScheduling=true".into()]).unwrap();
        let error = overrides.over_defaults::<Node>().unwrap_err();
        assert!(format!("{error:#}").contains("does not implement the feature GangScheduling"), "{error:#}");
    }
}
