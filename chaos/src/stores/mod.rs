//! Stores under test: members started by the run, ours or stock etcd's, or any that run elsewhere.

mod claim;
mod cluster;
mod hosts;
mod identity;
mod member;

pub(crate) use claim::{Claim, OF_PLANES, OF_STORES};
pub(crate) use cluster::ClusterOptions;
pub use cluster::{Program, StoreCluster};
pub use hosts::Hosts;
pub(crate) use identity::{Identities, member_leaf};
pub use member::Member;

#[allow(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::{Making, StoreOptions};
