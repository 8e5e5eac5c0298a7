//! HTML. Everything from the cluster enters it through `maud`, which escapes it.

mod buttons;
mod changes;
mod control_plane;
mod document;
pub mod editor;
mod events;
mod list;
mod nodes;
mod object;
mod overview;
mod pod;
mod search;
mod summary;
mod tree;
mod view;
mod widgets;
mod workloads;

pub use document::{document, sign_in};
pub use view::{View, render};
