//! `cargo xtask parity`: the same seeded operations for a component of ours and for its stock counterpart.

mod node;

use anyhow::Result;
use clap::Subcommand;

use crate::Forwarded;

#[derive(Subcommand)]
pub enum Component {
    /// The node agent, beside a kubelet and CoreDNS; needs root
    #[command(after_help = "--pods N --seed S --batch N")]
    Node(Forwarded),
}

pub fn run(component: &Component) -> Result<()> {
    match component {
        Component::Node(Forwarded { words }) => node::compare(words),
    }
}
