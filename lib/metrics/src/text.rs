//! The Prometheus text format 0.0.4, for values that are read when they are scraped.
//!
//! `prometheus-client` writes OpenMetrics, which has no gauge that ends in `_total` and no counter that does not. The names
//! of etcd and the kubelet have both.

use std::fmt::Display;

/// The lines that begin a metric family. `kind` is `counter`, `gauge` or `histogram`; `help` may be empty.
pub fn header(name: &str, kind: &str, help: &str) -> String {
    let help = if help.is_empty() { String::new() } else { format!("# HELP {name} {help}\n") };
    format!("{help}# TYPE {name} {kind}\n")
}

/// The line of one sample.
pub fn sample(name: &str, labels: &[(&str, &str)], value: impl Display) -> String {
    format!("{name}{} {value}\n", label_set(labels))
}

/// `{name="value",...}` with the values escaped; empty without labels.
pub fn label_set(labels: &[(&str, &str)]) -> String {
    let escaped = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let pairs: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
    if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) }
}
