//! The promise to programs (docs/compatibility.md), kept by the compiler: these modules use every item that a release exported.
//!
//! If this crate does not compile, a change has broken a released item. Give that item a wrapper in `deprecated/`; never edit a
//! release's program.

#![allow(
    warnings,
    unsafe_op_in_unsafe_fn,
    unused_must_use,
    clippy::all,
    reason = "generated functions that nothing calls"
)]

mod macro_items;
mod prelude;
#[rustfmt::skip]
mod release_0_4_0;
