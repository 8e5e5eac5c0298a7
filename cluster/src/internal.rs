//! What the chaos runner needs beyond the released items. It may change in any release.

pub use crate::{cleanup::with_cleanup, spec::master, up::start_or_resume};
