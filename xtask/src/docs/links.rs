//! The check of the site's links. It reads mdBook's HTML, so it sees the anchors that a browser sees.

use std::collections::BTreeMap;

/// Each link or image of these pages whose file or anchor is missing. Links to other sites are not followed.
pub fn broken(pages: &BTreeMap<String, String>, is_file: impl Fn(&str) -> bool) -> Vec<String> {
    let mut broken = Vec::new();
    for (page, html) in pages {
        for link in links(html).filter(|link| !has_scheme(link)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { resolve(page, file) };

            let found = match pages.get(&target) {
                Some(linked) => anchor.is_empty() || linked.contains(&format!(" id=\"{anchor}\"")),
                None => is_file(&target),
            };
            if !found {
                broken.push(format!("{page}: {link}"));
            }
        }
    }
    broken
}

fn has_scheme(link: &str) -> bool {
    link.split_once(':').is_some_and(|(scheme, _)| scheme.chars().all(|c| c.is_ascii_alphabetic()))
}

/// The path of the file that a relative link on `page` names.
pub fn resolve(page: &str, link: &str) -> String {
    let mut path: Vec<_> = page.split('/').collect();
    path.pop();

    for segment in link.split('/') {
        if segment == ".." && path.last().is_some_and(|last| *last != "..") {
            path.pop();
        } else if segment != "." {
            path.push(segment);
        }
    }
    path.join("/")
}

/// The targets of a page's links and images.
fn links(html: &str) -> impl Iterator<Item = &str> {
    let starts = html.split("<a href=\"").skip(1).chain(html.split("<img src=\"").skip(1));
    starts.filter_map(|rest| rest.split('"').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken_in(html: &str) -> Vec<String> {
        let pages = [("docs/page.html", html), ("top.html", r#"<h2 id="ports">"#)];
        let pages = pages.into_iter().map(|(path, html)| (path.to_owned(), html.to_owned())).collect();
        broken(&pages, |path| path == "docs/drawing.svg")
    }

    #[test]
    fn links_to_anchors_files_and_other_sites_pass() {
        let html = r##"<p id="own"><a href="#own"><a href="../top.html#ports"><img src="./drawing.svg">
            <a href="https://example.com">"##;

        assert!(broken_in(html).is_empty());
    }

    #[test]
    fn a_missing_page_anchor_or_image_is_reported() {
        assert_eq!(broken_in(r#"<a href="top.html">"#), ["docs/page.html: top.html"]);
        assert_eq!(broken_in(r#"<a href="../../top.html">"#), ["docs/page.html: ../../top.html"]);
        assert_eq!(broken_in(r#"<a href="../top.html#port">"#), ["docs/page.html: ../top.html#port"]);
        assert_eq!(broken_in(r#"<a href="lost.html#a:b">"#), ["docs/page.html: lost.html#a:b"]);
        assert_eq!(broken_in(r#"<img src="lost.svg">"#), ["docs/page.html: lost.svg"]);
    }
}
