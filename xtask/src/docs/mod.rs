//! `cargo xtask docs`: the manual as a site, built by mdBook from a copy of what a package has in `share/doc/xebec`.
//!
//! The copy has the checkout's layout, so a link that leaves `docs/` works in the site as it does on a Git host.

mod contents;
mod links;
mod site;

pub use site::build;
