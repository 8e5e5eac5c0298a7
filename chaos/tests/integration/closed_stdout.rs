//! `xebec` at the start of a pipeline whose reader has gone.

use std::{env, io, process::Command};

use anyhow::{Context as _, Result, ensure};

#[test]
fn a_command_ends_without_a_message_as_by_sigpipe() -> Result<()> {
    let binary = env::var_os("XEBEC_BINARY").context("XEBEC_BINARY is not set: run `cargo xtask test`")?;

    for arguments in [["store", "--version"], ["completion", "bash"]] {
        let (reader, writer) = io::pipe()?;
        drop(reader);

        let output = Command::new(&binary).args(arguments).stdout(writer).output()?;
        ensure!(output.status.code() == Some(141) && output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
    Ok(())
}
