//! Link rewriting for `pods/proxy`, `services/proxy` and `nodes/proxy`: a backend's absolute links must lead back through the
//! proxy (apimachinery `pkg/util/proxy/transport.go`).

use std::sync::LazyLock;

use regex::bytes::{Captures, Regex};

/// Longest tag that is rewritten, in bytes; only an incomplete tag is ever buffered.
const TAG_BYTES_MAX: usize = 8 * 1024;
/// Attributes whose value is a URL.
const URL_ATTRIBUTES: [&str; 12] = [
    "action",
    "background",
    "cite",
    "codebase",
    "data",
    "formaction",
    "href",
    "icon",
    "longdesc",
    "manifest",
    "poster",
    "src",
];

static TAG: LazyLock<Regex> = LazyLock::new(|| regex(r#"(?-u)^<([a-zA-Z][^\s/>]*)(?:"[^"]*"|'[^']*'|[^'">])*>"#));
static ATTRIBUTE: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?-u)([^\s=<>"'/]+)\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s>]+))"#));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is a constant, and tested")
}

/// Rewrites the links of one response.
pub struct LinkRewriter {
    /// The proxy's path at the API server, without a slash at the end.
    prefix: String,
    /// The backend's host and port.
    authority: String,
    /// Input that may be the beginning of a tag.
    pending: Vec<u8>,
    /// What ends the comment, script or style sheet that the input is in.
    raw_until: Option<&'static [u8]>,
}

impl LinkRewriter {
    /// A rewriter for the backend at `authority`, which clients reach below `prefix`.
    pub fn new(prefix: &str, authority: &str) -> Self {
        Self { prefix: prefix.to_owned(), authority: authority.to_owned(), pending: Vec::new(), raw_until: None }
    }

    /// The URL through the proxy; `None` for one that is relative, of another host, or through the proxy already.
    pub fn url(&self, url: &str) -> Option<String> {
        let path = match ["http://", "https://", "//"].iter().find_map(|scheme| url.strip_prefix(scheme)) {
            Some(rest) => {
                let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
                (authority == self.authority).then_some(path)?
            }
            None => url.starts_with('/').then_some(url)?,
        };
        let slash = if path.starts_with('/') { "" } else { "/" };
        (!path.starts_with(&self.prefix)).then(|| format!("{}{slash}{path}", self.prefix))
    }

    /// Rewrites the next piece of an HTML page.
    pub fn feed(&mut self, input: &[u8]) -> Vec<u8> {
        let mut buffer = std::mem::take(&mut self.pending);
        buffer.extend_from_slice(input);

        let mut rest = buffer.as_slice();
        let mut out = Vec::with_capacity(buffer.len());
        while let Some(consumed) = self.step(rest, &mut out) {
            rest = &rest[consumed..];
        }

        self.pending = rest.to_vec();
        out
    }

    /// What is still buffered at the end of the page.
    pub fn finish(self) -> Vec<u8> {
        self.pending
    }

    /// Writes the next token; returns its length in the input, or `None` if more input is needed.
    fn step(&mut self, rest: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let copied = match (self.raw_until, rest) {
            (Some(end), _) => match rest.windows(end.len()).position(|window| window.eq_ignore_ascii_case(end)) {
                Some(at) => {
                    self.raw_until = None;
                    at + end.len()
                }
                None => rest.len().checked_sub(end.len())? + 1,
            },
            (None, _) if rest.starts_with(b"<!--") => {
                self.raw_until = Some(b"-->");
                2
            }
            (None, _) if b"<!--".starts_with(rest) => return None,
            (None, [b'<', first, ..]) if first.is_ascii_alphabetic() => {
                match TAG.captures(&rest[..rest.len().min(TAG_BYTES_MAX)]) {
                    Some(tag) => return Some(self.tag(&tag, out)),
                    None if rest.len() < TAG_BYTES_MAX => return None,
                    None => TAG_BYTES_MAX,
                }
            }
            (None, _) => rest[1..].iter().position(|byte| *byte == b'<').map_or(rest.len(), |at| at + 1),
        };

        out.extend_from_slice(&rest[..copied]);
        Some(copied)
    }

    fn tag(&mut self, tag: &Captures<'_>, out: &mut Vec<u8>) -> usize {
        let text = &tag[0];
        let mut written = 0;
        for attribute in ATTRIBUTE.captures_iter(text) {
            let is_url = URL_ATTRIBUTES.iter().any(|name| attribute[1].eq_ignore_ascii_case(name.as_bytes()));
            if !is_url {
                continue;
            }
            let Some(value) = (2..=4).find_map(|group| attribute.get(group)) else { continue };
            let Some(url) = std::str::from_utf8(value.as_bytes()).ok().and_then(|url| self.url(url)) else { continue };

            out.extend_from_slice(&text[written..value.start()]);
            out.extend_from_slice(url.as_bytes());
            written = value.end();
        }
        out.extend_from_slice(&text[written..]);

        let raw_ends: [&'static [u8]; 3] = [b"</script", b"</style", b"</textarea"];
        self.raw_until = raw_ends.into_iter().find(|end| end[2..].eq_ignore_ascii_case(&tag[1]));
        text.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_to_the_backend_are_rewritten_wherever_the_input_is_split() {
        let page = r#"1 < 2 <A title='href="/a">' HREF="/b"><!-- <a href="/c"> --><img src=/d><script src='http://h:80/e'>"<a href='/f'>"</script><a href="g"><a href="//other/h"><a href="/p/i"><a"#;
        let expected = r#"1 < 2 <A title='href="/a">' HREF="/p/b"><!-- <a href="/c"> --><img src=/p/d><script src='/p/e'>"<a href='/f'>"</script><a href="g"><a href="//other/h"><a href="/p/i"><a"#;
        for size in 1..=page.len() {
            let mut rewriter = LinkRewriter::new("/p", "h:80");
            let mut out: Vec<u8> = page.as_bytes().chunks(size).flat_map(|piece| rewriter.feed(piece)).collect();
            out.extend(rewriter.finish());
            assert_eq!(String::from_utf8(out).unwrap(), expected, "pieces of {size}");
        }
    }

    #[test]
    fn a_tag_that_never_ends_is_not_buffered() {
        let mut rewriter = LinkRewriter::new("/p", "h:80");
        let page = [b"<a href=\"".as_slice(), &[b'x'; 4 * TAG_BYTES_MAX]].concat();
        assert_eq!(rewriter.feed(&page), page);
    }
}
