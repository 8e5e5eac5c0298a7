//! Running the host's programs.

use std::{io, process::Stdio, time::Duration};

use tokio::{io::AsyncWriteExt, process::Command};

/// Bound on a program that only makes a request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a program with `input` on its standard input, and returns its standard output. The error has its standard error.
pub(crate) async fn output(command: &mut Command, input: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let run = async {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let stdin = child.stdin.take();
        let feed = async move {
            if let Some(mut stdin) = stdin {
                // A program may exit without reading; its exit status decides.
                stdin.write_all(input).await.ok();
            }
        };

        // Both at once: a program whose output pipe is full reads no more input.
        let ((), output) = tokio::join!(feed, child.wait_with_output());
        let output = output?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("{}: {}", output.status, stderr.trim())));
        }
        Ok(output.stdout)
    };

    let result = tokio::time::timeout(timeout, run).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    result.map_err(|error| io::Error::new(error.kind(), format!("{program}: {error}")))
}

/// Writes a shell script that stands in for a program. A child process writes it: a file that this process had open for
/// writing while another test forked could not be executed (`ETXTBSY`).
#[cfg(test)]
pub(crate) fn script(dir: &std::path::Path, name: &str, body: &str) -> std::path::PathBuf {
    let path = dir.join(name);
    let mut writer = std::process::Command::new("sh");
    writer.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" > "$0" && chmod +x "$0""#]).arg(&path).arg(body);
    assert!(writer.status().expect("sh runs").success());
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_is_read_while_input_is_written() {
        let input = vec![b'x'; 4 << 20];
        let echoed = output(&mut Command::new("cat"), &input, Duration::from_secs(120)).await.unwrap();
        assert_eq!(echoed.len(), input.len());
    }
}
