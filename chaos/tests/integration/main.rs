//! Tests that make hosts and containers on this machine. They need root, and run one at a time.

mod chaos_run;
mod closed_stdout;
mod config_check;
mod dashboard;
mod failure_domains;
mod from_kubeadm;
mod installed;
mod reference_cluster;
