//! The site's table of contents, derived from the manual's indexes so that there is no second list of pages.
//!
//! Each page that a table of `docs/README.md` links to is a chapter, and the heading above the table is its part. A
//! chapter that is a `README.md` has the pages of its own directory as sub-chapters, in the order of its tables.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};

use super::links::resolve;

const FRONT_PAGE: &str = "README.md";
const INDEX: &str = "docs/README.md";

/// mdBook's `SUMMARY.md` for these Markdown texts, which are keyed by their path in the checkout.
pub fn summary(pages: &BTreeMap<String, String>) -> Result<String> {
    let mut summary = format!("{}\n{}\n", link(pages, FRONT_PAGE)?, link(pages, INDEX)?);
    let mut listed = vec![FRONT_PAGE.to_owned(), INDEX.to_owned()];

    let mut part = "";
    for (heading, chapter) in table_links(INDEX, &pages[INDEX]) {
        if listed.contains(&chapter) {
            continue;
        }
        if heading != part {
            summary += &format!("\n# {heading}\n\n");
            part = heading;
        }
        summary += &format!("- {}\n", link(pages, &chapter)?);

        if let Some(dir) = chapter.strip_suffix("README.md") {
            for (_, page) in table_links(&chapter, &pages[&chapter]) {
                if page.starts_with(dir) && !listed.contains(&page) {
                    summary += &format!("  - {}\n", link(pages, &page)?);
                    listed.push(page);
                }
            }
        }
        listed.push(chapter);
    }

    let missing: Vec<_> = pages.keys().filter(|page| !listed.contains(page)).collect();
    ensure!(missing.is_empty(), "no table of {INDEX} or of a sub-index lists {missing:?}");
    Ok(summary)
}

/// A link to a page, with the page's title as its text.
fn link(pages: &BTreeMap<String, String>, path: &str) -> Result<String> {
    let text = pages.get(path).with_context(|| format!("an index lists {path}, which does not exist"))?;
    let title =
        text.lines().find_map(|line| line.strip_prefix("# ")).with_context(|| format!("{path} has no title"))?;
    Ok(format!("[{title}]({path})"))
}

/// The pages that an index links to in its tables, each with the heading above it.
fn table_links<'a>(path: &str, text: &'a str) -> Vec<(&'a str, String)> {
    let mut links = Vec::new();
    let mut heading = "";
    for line in text.lines() {
        if line.starts_with('#') {
            heading = line.trim_start_matches('#').trim();
        } else if line.starts_with('|') {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
            for target in targets.filter(|target| target.ends_with(".md") && !target.contains(':')) {
                links.push((heading, resolve(path, target)));
            }
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANUAL: &str = "# Manual
See [tests](testing/README.md).
## For operators
### Set up
| [install](install.md#build), [again](install.md) |
## For contributors
| [tests](testing/README.md) | [changes](../CHANGELOG.md) |
";

    fn manual() -> BTreeMap<String, String> {
        let pages = [
            ("README.md", "# Xebec"),
            ("CHANGELOG.md", "# Changelog"),
            ("docs/README.md", MANUAL),
            ("docs/install.md", "# Installation"),
            ("docs/testing/README.md", "# Testing\n| [chaos](chaos.md) | [changes](../../CHANGELOG.md) |"),
            ("docs/testing/chaos.md", "# Chaos runs"),
        ];
        pages.into_iter().map(|(path, text)| (path.to_owned(), text.to_owned())).collect()
    }

    #[test]
    fn the_contents_follow_the_tables_of_the_indexes() {
        let expected = "[Xebec](README.md)
[Manual](docs/README.md)

# Set up

- [Installation](docs/install.md)

# For contributors

- [Testing](docs/testing/README.md)
  - [Chaos runs](docs/testing/chaos.md)
- [Changelog](CHANGELOG.md)
";

        assert_eq!(summary(&manual()).unwrap(), expected);
    }

    #[test]
    fn a_page_that_no_index_lists_is_an_error() {
        let mut pages = manual();
        pages.insert("docs/lost.md".to_owned(), "# Lost".to_owned());

        assert!(summary(&pages).unwrap_err().to_string().contains("docs/lost.md"));
    }

    #[test]
    fn a_listed_page_that_does_not_exist_is_an_error() {
        let mut pages = manual();
        pages.remove("docs/testing/README.md");

        assert!(summary(&pages).unwrap_err().to_string().contains("docs/testing/README.md"));
    }
}
