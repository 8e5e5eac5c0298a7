//! Power loss as the other hosts see it. A killed process's kernel closes its connections and refuses new ones, which proves
//! its death at once; a host without power sends nothing, so only a timeout can detect it.

use std::fmt;

use anyhow::Result;
use rand::rngs::StdRng;

use super::{ClusterState, Injection, names};
use crate::{packet_filter, stores::Hosts};

pub(crate) struct Silent {
    member: usize,
}

pub(super) fn leader(state: ClusterState, rng: &mut StdRng) -> Injection {
    Injection::Silent(Silent { member: state.leader_or_any(rng) })
}

impl Silent {
    pub(super) fn inject(&self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        packet_filter::drop_packets(&member.host, &[("input", "iifname != lo"), ("output", "oifname != lo")])?;
        member.kill()
    }

    pub(super) fn heal(&self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        member.hear_all()?;
        member.start()
    }
}

impl fmt::Display for Silent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&names(&[self.member]))
    }
}
