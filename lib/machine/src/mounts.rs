//! The mount table.

use std::{fs, path::Path};

use anyhow::Result;

/// Mount points under a directory, the innermost first.
///
/// # Errors
/// The mount table cannot be read.
pub fn under(dir: &Path) -> Result<Vec<String>> {
    Ok(listed_under(&fs::read_to_string("/proc/self/mounts")?, dir))
}

fn listed_under(table: &str, dir: &Path) -> Vec<String> {
    let prefix = format!("{}/", dir.display());
    let points = table.lines().filter_map(|line| line.split(' ').nth(1)).map(unescape);

    let mut found: Vec<_> = points.filter(|point| point.starts_with(&prefix)).collect();
    found.sort_unstable_by_key(|point| std::cmp::Reverse(point.len()));
    found
}

/// The kernel writes four characters in octal. The backslash comes last, so that it begins no further escape.
fn unescape(point: &str) -> String {
    point.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_found_below_a_directory_with_unusual_characters() {
        for (listed, dir) in
            [("/a\\040b\\011c\\012d", "/a b\tc\nd"), ("/a\\134040", "/a\\040"), ("/a\u{a0}b", "/a\u{a0}b")]
        {
            let table = format!("tmpfs {listed}/volume tmpfs rw 0 0\ntmpfs /other tmpfs rw 0 0\n");
            assert_eq!(listed_under(&table, Path::new(dir)), [format!("{dir}/volume")]);
        }
    }
}
