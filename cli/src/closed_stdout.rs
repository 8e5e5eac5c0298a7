//! A command whose reader has gone, as in `xebec status | head -1`, ends as SIGPIPE ends other programs.
//!
//! That signal stays ignored, since it would also end a server whose client has gone. So `println!` panics instead.

use std::{
    any::Any,
    panic::{self, AssertUnwindSafe},
    process,
};

use nix::sys::signal::Signal;

/// How the standard library's message begins.
const MESSAGE: &str = "failed printing to stdout: Broken pipe";
/// As a shell reports a program that the signal has ended.
const EXIT_CODE: i32 = 128 + Signal::SIGPIPE as i32;

/// Runs a command. If its standard output is closed, the command's destructors run, and the process exits without a message.
pub fn exit_quietly<T>(command: impl FnOnce() -> T) -> T {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !is_closed_stdout(panic.payload()) {
            report(panic);
        }
    }));

    match panic::catch_unwind(AssertUnwindSafe(command)) {
        Ok(result) => result,
        Err(payload) if is_closed_stdout(&*payload) => process::exit(EXIT_CODE),
        Err(payload) => panic::resume_unwind(payload),
    }
}

fn is_closed_stdout(payload: &(dyn Any + Send)) -> bool {
    payload.downcast_ref::<String>().is_some_and(|message| message.starts_with(MESSAGE))
}
