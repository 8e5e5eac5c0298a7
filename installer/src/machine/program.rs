//! Other programs that the installer runs, and further processes of its own.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::{io::AsyncWriteExt as _, process::Command};
use xebec_installer_core::node_upgrade::Binary;

/// The running binary, also after a package upgrade has replaced its file.
pub const THIS_PROGRAM: &str = "/proc/self/exe";

/// `xebec ARGS`, with nothing but its error on its error output.
pub fn xebec(args: &[&str]) -> Command {
    let mut command = Command::new(THIS_PROGRAM);
    command.args(args).env("XEBEC_LOG", "off");
    command
}

/// `xebec store ARGS`, unaffected by the variables that an operator has set for etcdctl.
pub fn store(args: &[&str]) -> Command {
    let mut command = xebec(&["store"]);
    command.args(args);
    for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCDCTL_")) {
        command.env_remove(name);
    }
    command
}

/// Runs a program, and returns its output. Its error output becomes the error.
pub async fn run(command: &mut Command) -> Result<String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let output = command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .with_context(|| format!("failed to run {program}"))?;
    Ok(String::from_utf8_lossy(&succeeded(&program, output)?).into_owned())
}

/// As [`run`], for a program that turns `input` into other bytes.
pub async fn filter(command: &mut Command, input: Vec<u8>) -> Result<Vec<u8>> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().with_context(|| format!("failed to run {program}"))?;

    let mut pipe = child.stdin.take().context("the program has no input")?;
    let feed = async move {
        let written = pipe.write_all(&input).await;
        drop(pipe);
        written
    };
    let (written, output) = tokio::join!(feed, child.wait_with_output());

    // A program that fails breaks the pipe, and its own error says more.
    let printed = succeeded(&program, output?)?;
    written.with_context(|| format!("{program} did not read its input"))?;
    Ok(printed)
}

fn succeeded(program: &str, output: Output) -> Result<Vec<u8>> {
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(!errors.trim().is_empty(), "{program} failed: {}", output.status);
        bail!("{}", errors.trim().trim_start_matches("xebec: "));
    }
    Ok(output.stdout)
}

/// The file that a restart executes.
pub fn installed_program() -> PathBuf {
    let name = env::args_os().next().unwrap_or_default().to_string_lossy().into_owned();
    let on_path = if name.contains('/') { None } else { xebec_machine::shell::find_program(&name) };
    on_path.unwrap_or_else(|| name.into())
}

/// The SHA-256 of a file, in hex. Another process reads it, so that no runtime thread is busy for seconds.
pub async fn sha256(path: &Path) -> Result<String> {
    let printed = run(Command::new("sha256sum").args(["--zero", "--"]).arg(path)).await?;
    Ok(printed.split(' ').next().unwrap_or_default().to_owned())
}

/// The running binary.
pub async fn this_binary() -> Result<Binary> {
    let path = format!("/proc/{}/exe", std::process::id());
    Ok(Binary { sha256: sha256(path.as_ref()).await?, architecture: env::consts::ARCH.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_filter_takes_more_than_a_pipe_holds_and_fails_with_its_own_error() {
        let input = vec![0xff; 1 << 20];
        assert!(filter(&mut Command::new("cat"), input.clone()).await.unwrap() == input);

        let error = filter(Command::new("sh").args(["-c", "echo no key >&2; exit 1"]), input).await.unwrap_err();
        assert_eq!(error.to_string(), "no key");
    }
}
