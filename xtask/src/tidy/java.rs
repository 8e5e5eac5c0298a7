//! Java sources must compile without a warning, and pass Checkstyle with Google's style.

use xebec_machine::{shell, skip};

use crate::clients::fabric8;

pub fn check() -> Option<String> {
    if shell::find_program("mvn").is_none() && !skip::is_forbidden() {
        eprintln!("tidy: skipped the Java sources: Maven is not installed");
        return None;
    }
    fabric8::lint().err().map(|error| format!("{error:#}"))
}
