//! String formats that schemas may name (apiextensions-apiserver `pkg/apiserver/validation/formats.go`, kube-openapi
//! `pkg/validation/strfmt`). Others are ignored, as upstream ignores them.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use regex::Regex;
use xebec_api::{name_rules, time};

const KNOWN: [&str; 26] = [
    "bsonobjectid",
    "uri",
    "email",
    "hostname",
    "ipv4",
    "ipv6",
    "cidr",
    "mac",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
    "isbn",
    "isbn10",
    "isbn13",
    "creditcard",
    "ssn",
    "hexcolor",
    "rgbcolor",
    "byte",
    "password",
    "date",
    "duration",
    "datetime",
    "k8sshortname",
    "k8slongname",
];

static DATE_TIME: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"^\d{4}-\d{2}-\d{2}[tT]([01]\d|2[0-3]):[0-5]\d:([0-5]\d|60)(\.\d+)?([zZ]|[+-]\d{2}:\d{2})$")
});
static UUID: LazyLock<Regex> = LazyLock::new(|| {
    pattern("(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?([0-9a-f])[0-9a-f]{3}-?([0-9a-f])[0-9a-f]{3}-?[0-9a-f]{12}$")
});
static SCHEME: LazyLock<Regex> = LazyLock::new(|| pattern("^[A-Za-z][A-Za-z0-9+.-]*:"));
static SSN: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\d{3}[- ]?\d{2}[- ]?\d{4}$"));
static HEX_COLOR: LazyLock<Regex> = LazyLock::new(|| pattern("^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$"));
static RGB_COLOR: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^rgb\(\s*(\d{1,3})\s*,\s*(\d{1,3})\s*,\s*(\d{1,3})\s*\)$"));
/// The durations that go-openapi accepts besides Go's: `3 days`.
static WORDY_DURATION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"^\s*(\d+)\s*(ns|nano|us|µs|micro|ms|milli|s|sec|second|m|min|minute|h|hr|hour|d|day|w|wk|week)s?\s*$")
});

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a pattern of ours is well-formed, as a test shows")
}

/// Without dashes, as go-openapi compares them: `date-time` is `datetime`.
fn normalized(format: &str) -> String {
    format.replace('-', "")
}

/// Whether strings of this format are checked.
pub fn is_known(format: &str) -> bool {
    KNOWN.contains(&normalized(format).as_str())
}

/// Whether `text` has the format. An unknown format accepts everything.
pub fn holds(format: &str, text: &str) -> bool {
    match normalized(format).as_str() {
        "bsonobjectid" => text.len() == 24 && text.bytes().all(|b| b.is_ascii_hexdigit()),
        "uri" => {
            let clean = !text.is_empty() && !text.chars().any(|c| c.is_control() || c == ' ');
            clean && (text.starts_with('/') || SCHEME.is_match(text))
        }
        "email" => is_email(text),
        "hostname" => is_hostname(text),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => text.contains('/') && text.parse::<ipnet::IpNet>().is_ok(),
        "mac" => is_mac(text),
        "uuid" => UUID.is_match(text),
        "uuid3" => uuid_version(text, '3', false),
        "uuid4" => uuid_version(text, '4', true),
        "uuid5" => uuid_version(text, '5', true),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "creditcard" => is_credit_card(text),
        "ssn" => SSN.is_match(text),
        "hexcolor" => HEX_COLOR.is_match(text),
        "rgbcolor" => RGB_COLOR
            .captures(text)
            .is_some_and(|parts| (1..=3).all(|part| parts[part].parse::<u16>().is_ok_and(|shade| shade <= 255))),
        "byte" => STANDARD.decode(text).is_ok(),
        "date" => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
        "duration" => time::parse_duration(text).is_ok() || WORDY_DURATION.is_match(text),
        "datetime" => DATE_TIME.is_match(text) && text.get(..10).is_some_and(|date| holds("date", date)),
        "k8sshortname" => name_rules::dns_label(text).is_empty(),
        "k8slongname" => name_rules::dns_subdomain(text).is_empty(),
        _ => true,
    }
}

/// `a@b.c`, perhaps as `Name <a@b.c>`.
fn is_email(text: &str) -> bool {
    let address = match (text.find('<'), text.strip_suffix('>')) {
        (Some(start), Some(open)) => &open[start + 1..],
        _ => text,
    };
    let plain = |part: &str| !part.is_empty() && !part.chars().any(|c| c.is_whitespace() || "<>()@,;:\\\"".contains(c));
    address.rsplit_once('@').is_some_and(|(local, domain)| {
        plain(local) && plain(domain) && !local.starts_with('.') && !local.ends_with('.') && !domain.ends_with('.')
    })
}

fn is_hostname(text: &str) -> bool {
    let labels: Vec<&str> = text.split('.').collect();
    let label = |label: &&str| {
        let inner = |c: char| c.is_alphanumeric() || c == '-';
        (1..=63).contains(&label.len()) && label.chars().all(inner) && !label.starts_with('-') && !label.ends_with('-')
    };
    let last = labels.last().copied().unwrap_or_default();
    let domain = labels.len() == 1 || (last.chars().count() >= 2 && last.chars().all(char::is_alphabetic));
    text.len() <= 255 && labels.iter().all(label) && domain
}

/// Six, eight or twenty octets, as Go's `net.ParseMAC` reads them.
fn is_mac(text: &str) -> bool {
    let groups = |separator: char, width: usize| {
        let parts: Vec<&str> = text.split(separator).collect();
        let hex = |part: &&str| part.len() == width && part.bytes().all(|b| b.is_ascii_hexdigit());
        parts.iter().all(hex) && matches!(parts.len() * width / 2, 6 | 8 | 20)
    };
    groups(':', 2) || groups('-', 2) || groups('.', 4)
}

fn uuid_version(text: &str, version: char, has_variant: bool) -> bool {
    UUID.captures(text).is_some_and(|parts| {
        parts[1].starts_with(version) && (!has_variant || parts[2].to_ascii_lowercase().contains(['8', '9', 'a', 'b']))
    })
}

fn digits(text: &str) -> Vec<u32> {
    text.chars().filter(|c| !matches!(c, '-' | ' ')).map(|c| c.to_digit(10).unwrap_or(99)).collect()
}

fn is_isbn10(text: &str) -> bool {
    let mut digits = digits(text);
    if digits.len() != 10 {
        return false;
    }

    if digits[9] == 99 && text.ends_with(['x', 'X']) {
        digits[9] = 10;
    }
    let sum: u32 = digits.iter().zip(1..).map(|(digit, place)| digit * place).sum();
    digits.iter().all(|digit| *digit <= 10) && sum.is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits = digits(text);
    let sum: u32 = digits.iter().zip([1, 3].iter().cycle()).map(|(digit, weight)| digit * weight).sum();
    digits.len() == 13 && digits.iter().all(|digit| *digit < 10) && sum.is_multiple_of(10)
}

/// Luhn's check over a plausible number of digits.
fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let doubled = |digit: u32| if digit > 4 { 2 * digit - 9 } else { 2 * digit };
    let weighed =
        digits.iter().rev().enumerate().map(|(place, digit)| if place % 2 == 1 { doubled(*digit) } else { *digit });
    (13..=16).contains(&digits.len()) && weighed.sum::<u32>().is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_of_known_formats_are_told_from_others() {
        for (format, good, bad) in [
            ("bsonobjectid", "507f1f77bcf86cd799439011", "507f"),
            ("uri", "https://example.com/a?b", "example.com"),
            ("email", "Jo <jo@example.com>", "jo"),
            ("hostname", "www.example.com", "-a.com"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "fe80::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0"),
            ("mac", "01:23:45:67:89:ab", "01:23:45"),
            ("uuid", "a8098c1a-f86e-11da-bd1a-00112444be1e", "a8098c1a"),
            ("uuid3", "6fa459ea-ee8a-3ca4-894e-db77e160355e", "6fa459ea-ee8a-4ca4-894e-db77e160355e"),
            ("uuid4", "16fd2706-8baf-433b-82eb-8c7fada847da", "16fd2706-8baf-433b-12eb-8c7fada847da"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("isbn10", "0321751043", "0321751044"),
            ("creditcard", "4111-1111-1111-1111", "4111-1111-1111-1112"),
            ("ssn", "111-11-1111", "11-11"),
            ("hexcolor", "#FFFFFF", "#FFFF"),
            ("rgbcolor", "rgb(0,100,255)", "rgb(0,100,256)"),
            ("byte", "aGVsbG8=", "a"),
            ("date", "2026-02-28", "2026-02-30"),
            ("duration", "1h30m", "soon"),
            ("duration", "3 days", "3 daze"),
            ("date-time", "2014-12-15T19:30:20.000Z", "2014-12-15 19:30"),
            ("k8s-short-name", "my-name", "my.name"),
            ("k8s-long-name", "my.name", "My"),
        ] {
            assert!(is_known(format), "{format}");
            assert!(holds(format, good), "{format} {good}");
            assert!(!holds(format, bad), "{format} {bad}");
        }

        assert!(holds("made-up", "anything") && holds("password", "") && !is_known("made-up"));
    }

    #[test]
    fn a_long_text_does_not_overflow_the_isbn_checksum() {
        assert!(!holds("isbn", &"a".repeat(20_000)));
    }
}
