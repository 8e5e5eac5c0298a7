//! The Lock and Election services, with the key layout of etcd's recipes: each candidate writes `name/<lease in hex>`,
//! and the oldest key holds (etcd `client/v3/concurrency`, `server/etcdserver/api/v3lock`, `.../v3election`).
//!
//! They call this member's KV and Lease services, so authorization, quota and limits apply as if the client had sent
//! those requests. They wait on events and do not poll.

mod caller;
mod candidacy;
mod election;
mod key_watch;
mod lock;

pub(crate) use election::ElectionService;
pub(crate) use lock::LockService;
