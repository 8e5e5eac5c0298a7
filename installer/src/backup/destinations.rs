//! Tries changed backup settings. Otherwise a typo would show only when the next scheduled backup fails.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::process::Command;

use super::{bucket::Bucket, directory::Directory};
use crate::{
    machine::{Machine, program},
    wait::within,
};

const BUCKET_TIMEOUT: Duration = Duration::from_secs(20);

/// Only what differs from `running` is tried, so that a bucket that is down blocks no other change.
pub async fn check_changed(running: &Machine, edited: &Machine) -> Result<()> {
    let before = &running.config.backup;
    let after = &edited.config.backup;

    if after.recipients != before.recipients && !after.recipients.is_empty() {
        let recipients = after.recipients.iter().map(|recipient| format!("--recipient={recipient}"));
        let encrypted = program::run(Command::new("age").args(recipients).args(["--armor", "/dev/null"])).await;
        encrypted.context("backup.recipients")?;
    }
    if after.directory != before.directory {
        Directory::of(edited).check_writable().await?;
    }
    if let Some(s3) = &after.s3
        && after.s3 != before.s3
    {
        within(BUCKET_TIMEOUT, Bucket::open(s3)?.check_writable()).await.context("backup.s3")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::machine;

    #[tokio::test]
    async fn a_destination_that_takes_no_archive_is_an_error_unless_it_is_the_old_one() {
        let (_dir, running) = machine("");

        for (config, expected) in [
            ("backup: {directory: /proc/backups}", "backup directory /proc/backups"),
            ("backup: {recipients: [age1mistyped]}", "backup.recipients"),
        ] {
            let (_dir, edited) = machine(config);

            let error = check_changed(&running, &edited).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error:#}");
            check_changed(&edited, &edited).await.unwrap();
        }
    }
}
