//! Snapshots, restore, hashes and the operator's commands, judged by etcd's own tools.

mod background;
mod comparison;
mod damage;
mod endpoints;
mod etcd;
mod full_disks;
mod hash;
mod lines;
mod migrate;
mod restore;
mod snapshot;
mod space;
mod workload;
