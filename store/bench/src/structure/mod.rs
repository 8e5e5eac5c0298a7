//! Operational scenarios: the effect on writes, memory and correctness of defragmentation, data size, large lists,
//! lease expiry, compaction, follower catch-up, a full store, a stalled leader, corrupt files and a divergent member.
//!
//! Each scenario gets its own cluster on each side, one after the other, with background puts. These are open-loop:
//! they are scheduled at a fixed rate and latency counts from the scheduled time, which avoids coordinated omission (a
//! closed loop would send one put per client into a stall and then wait).

mod big_list;
mod bulk;
mod catch_up;
mod compaction;
mod damage;
mod defragment;
mod differ;
mod findings;
mod full;
mod leases;
mod memory;
mod scale;
mod sizes;
mod stall;
mod steady;
mod trial;

pub use sizes::Sizes;
pub use trial::measure;
