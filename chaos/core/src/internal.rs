//! What the chaos runner needs beyond the released items. It may change in any release.

pub use crate::{
    checks::all::check_all,
    export::{elle, porcupine},
    history::settings::{RunSettings, read, writer},
    report::{left_out::faults_left_out, page::render},
};
