//! Bootstrap, reconfiguration, leader transfer and removal.

pub(crate) mod bootstrap;
pub(crate) mod force_new_cluster;
pub(crate) mod leader_transfer;
pub(crate) mod reconfigurator;
pub(crate) mod removal;
