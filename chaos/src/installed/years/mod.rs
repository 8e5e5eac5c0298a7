//! `xebec chaos --installed --years`: a cluster in use lives through years, in minutes (`docs/testing/years.md`).
//!
//! All hosts' wall clocks step together, to before and after each [deadline](deadlines) of a credential. Monotonic clocks do not step,
//! so connections and leaderships last as they would in a quiet year. At each stop the [checks] must pass. The operator does only what
//! needs a person: she rotates the CAs when `status` asks, and joins nodes again that were off past their certificates' end.

mod checks;
mod deadlines;
mod runner;
mod webhook;

pub(super) use deadlines::Deadlines;
pub(super) use runner::{live_through, switch_off_for};
