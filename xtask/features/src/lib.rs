//! An empty crate that enables every feature which anything in the workspace enables.
//!
//! Cargo chooses a dependency's features by the packages that a command selects, and compiles it again for each choice.
//! `cargo xtask` selects this package in every development build, so that there is one choice. `cargo xtask tidy` checks that
//! nothing is missing here.
