//! Chaos testing: injects faults into a store or a control plane while clients use it, and checks the recorded history.

#![forbid(unsafe_code)]

pub mod api;
mod cpu_quota;
mod data;
mod delay;
mod deprecated_methods;
pub mod etcd;
pub mod faults;
mod installed;
mod matrix;
mod names;
mod own_command;
mod packet_filter;
pub mod plane;
pub mod run;
mod slowdown;
pub mod stores;
pub mod workload;
pub mod workloads;
