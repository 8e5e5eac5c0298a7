//! `cargo xtask parity`: the same seeded operations for a component of ours and for its stock counterpart.

mod api;
pub mod loops;
pub mod node;

use anyhow::Result;
use clap::Subcommand;

use crate::Forwarded;

#[derive(Subcommand)]
pub enum Component {
    /// The API server: its responses to valid and invalid writes
    Api(api::Flags),
    /// The controllers and the scheduler
    #[command(after_help = "--seeds N --seed S --families NAMES --stock-twice --no-shrink; all of them: -- --help")]
    Loops(Forwarded),
    /// The node agent, beside a kubelet, kube-proxy and CoreDNS; needs root
    #[command(after_help = "--only dns,status,port,pods,plugins,flows --pods N --flows N --seed S --batch N")]
    Node(Forwarded),
}

pub fn run(component: &Component) -> Result<()> {
    match component {
        Component::Api(flags) => api::compare(flags),
        Component::Loops(Forwarded { words }) => loops::compare(words),
        Component::Node(Forwarded { words }) => node::compare(words),
    }
}
