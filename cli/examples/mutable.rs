//! `xebec` with the bug that `XEBEC_PLANTED_BUG` names, for chaos runs to find, or with the crash points of
//! `XEBEC_CRASH_POINTS`; without these variables it is `xebec` and nothing else. `cargo xtask failpoints` builds it.

use xebec_failpoints::{VARIABLE, crash, enable_named};

/// As in `xebec`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    if let Ok(name) = std::env::var(VARIABLE) {
        if !enable_named(&name) {
            eprintln!("no such bug: {name}");
            std::process::exit(2);
        }
        eprintln!("{name} is enabled in this process");
    }

    if std::env::var_os(crash::VARIABLE).is_some() {
        crash::enable();
    }
    if let Err(error) = xebec_installer::failpoints::enable_from_environment() {
        eprintln!("{error}");
        std::process::exit(2);
    }

    xebec_cli::main();
}
