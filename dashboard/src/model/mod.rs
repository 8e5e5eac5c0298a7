//! What the dashboard decides without input or output; the time is an argument.

pub mod control_plane;
pub mod discovery;
pub mod drain;
pub mod escape_limits;
pub mod event;
pub mod failure;
pub mod field_lines;
pub mod findings;
pub mod health;
pub mod history;
pub mod log;
pub mod node;
pub mod pod;
pub mod references;
pub mod scheduling;
pub mod screen;
pub mod table;
pub mod text;
pub mod timeline;
pub mod url;
pub mod usage;
pub mod workload;
pub mod yaml;
