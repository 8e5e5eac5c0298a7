//! Stores under test: members started by the run, ours or stock etcd's, or any that run elsewhere.

mod claim;
mod cluster;
mod hosts;
mod identity;
mod member;

pub use crate::deprecated_methods::StoreOptions;
pub(crate) use claim::{Claim, OF_PLANES, OF_STORES};
pub(crate) use cluster::ClusterOptions;
pub use cluster::{Program, StoreCluster};
pub use hosts::Hosts;
pub(crate) use identity::{Identities, member_leaf};
pub use member::Member;
