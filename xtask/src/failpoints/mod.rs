//! `cargo xtask failpoints`: injects bugs into the store and the API server, and verifies that simulations and chaos runs with
//! real processes detect them. Both are built separately, with a feature that the product refuses to compile with.

mod build;
mod detection;
mod report;
mod table;

pub use build::{mutable, simulator};
pub use report::{Extent, run};
