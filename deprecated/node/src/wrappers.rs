//! Released items that have a successor. Each converts its arguments and calls that, and is re-exported at its released path.

pub(crate) mod dns;
pub(crate) mod flags;
mod foreign_runtime;
pub(crate) mod kubelet;
pub(crate) mod network;
mod own_runtime;
pub(crate) mod proxy;
pub mod runtime;

use prost::Message;

/// Converts between a CRI message of the released schema and its namesake in the complete one. The released message drops
/// the fields that it lacks.
fn transcode<A: Message, B: Message + Default>(message: &A) -> B {
    B::decode(&*message.encode_to_vec()).expect("both schemas have the interface's field numbers")
}

#[cfg(test)]
mod tests;
