//! One module for each command: from what was observed to a [`Plan`](crate::plan::Plan).

pub mod from_kubeadm;
pub mod init;
pub mod join_master;
pub mod join_node;
pub mod remove;
pub mod reset;
pub mod restore;
pub mod rotate;
pub mod upgrade;
