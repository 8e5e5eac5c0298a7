//! The mount table.

use std::{fs, path::Path};

use anyhow::Result;

/// Mount points under a directory, the innermost first.
///
/// # Errors
/// The mount table cannot be read.
pub fn under(dir: &Path) -> Result<Vec<String>> {
    let prefix = format!("{}/", dir.display());
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let mut found: Vec<_> = mounts
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(|point| point.replace("\\040", " "))
        .filter(|point| point.starts_with(&prefix))
        .collect();
    found.sort_unstable_by_key(|point| std::cmp::Reverse(point.len()));
    Ok(found)
}
