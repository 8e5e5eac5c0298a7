//! Each family that kube-apiserver marks as stable must exist in Xebec, with the same type and at least its labels and buckets.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use http_body_util::BodyExt as _;
use serde_json::json;

use crate::api::Api;

const PATHS: [&str; 2] = ["/metrics", "/metrics/slis"];
const STABLE: &str = "[STABLE]";
const JSON: &str = "application/json";

#[derive(Debug, Default)]
struct Family {
    is_stable: bool,
    kind: String,
    labels: BTreeSet<String>,
    /// The bounds in one notation, since `1` and `1.0` are the same bucket.
    buckets: BTreeSet<String>,
}

pub async fn compare([stock, ours]: [&Api; 2]) -> Result<()> {
    let stock = parse(&scrape(stock).await?);
    let differences = differences(&stock, &parse(&scrape(ours).await?));
    for difference in &differences {
        println!("Metrics: {difference}");
    }

    let stable = stock.values().filter(|family| family.is_stable).count();
    println!("{stable} stable metric families, with {} differences", differences.len());
    ensure!(stable > 0, "stock marks no metric as stable");
    ensure!(differences.is_empty(), "the stable metrics differ");
    Ok(())
}

/// A family appears with its first sample, so this makes a write, a deprecated request, a probe and a watch first.
async fn scrape(api: &Api) -> Result<String> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "parity-metrics"}});
    api.create_with_retries("/api/v1/namespaces", namespace.to_string()).await?;
    api.get("/api/v1/endpoints").await?;
    api.until_ready().await?;
    let _watch = api.stream("/api/v1/namespaces?watch=true", JSON).await?;

    let mut text = String::new();
    for path in PATHS {
        text += &String::from_utf8(api.stream(path, "text/plain").await?.collect().await?.to_bytes().to_vec())?;
    }
    Ok(text)
}

/// Samples follow the comments of their family.
fn parse(text: &str) -> BTreeMap<String, Family> {
    let mut families = BTreeMap::<String, Family>::new();
    let mut current = "";

    for line in text.lines() {
        match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["#", "HELP", name, help] => {
                families.entry(name.to_owned()).or_default().is_stable = help.starts_with(STABLE);
            }
            ["#", "TYPE", name, kind] => {
                kind.clone_into(&mut families.entry(name.to_owned()).or_default().kind);
                current = name;
            }
            _ => {
                if let Some(family) = families.get_mut(current)
                    && let Some((_, labels)) = line.split_once('{')
                {
                    family.add_labels(labels);
                }
            }
        }
    }
    families
}

impl Family {
    fn add_labels(&mut self, labels: &str) {
        for (name, value) in labels.split("\",").filter_map(|pair| pair.split_once("=\"")) {
            self.labels.insert(name.to_owned());
            if name == "le" {
                let bound = value.split('"').next().and_then(|bound| bound.parse::<f64>().ok());
                self.buckets.extend(bound.map(|bound| bound.to_string()));
            }
        }
    }
}

fn differences(stock: &BTreeMap<String, Family>, ours: &BTreeMap<String, Family>) -> Vec<String> {
    let mut found = Vec::new();
    for (name, wanted) in stock.iter().filter(|(_, family)| family.is_stable) {
        let Some(own) = ours.get(name) else {
            found.push(format!("{name} is missing"));
            continue;
        };

        if own.kind != wanted.kind {
            found.push(format!("{name} is a {}, and stock's a {}", own.kind, wanted.kind));
        }
        found.extend(wanted.labels.difference(&own.labels).map(|label| format!("{name} lacks the label {label}")));
        found.extend(wanted.buckets.difference(&own.buckets).map(|bound| format!("{name} lacks the bucket {bound}")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOCK: &str = "# HELP sizes [STABLE] Sizes.\n# TYPE sizes histogram\nsizes_bucket{verb=\"\",le=\"1e+06\"} 1\n\
        # HELP other [ALPHA] Other.\n# TYPE other gauge\nother 1\n";

    fn against_stock(ours: &str) -> Vec<String> {
        differences(&parse(STOCK), &parse(ours))
    }

    #[test]
    fn further_labels_and_another_notation_of_a_bucket_are_no_difference() {
        let ours = "# TYPE sizes histogram\nsizes_bucket{le=\"1000000.0\",more=\"a\",verb=\"GET\"} 1\n";
        assert_eq!(against_stock(ours), Vec::<String>::new());
    }

    #[test]
    fn a_stable_family_needs_its_type_labels_and_buckets() {
        assert_eq!(against_stock(""), ["sizes is missing"]);
        assert_eq!(
            against_stock("# TYPE sizes gauge\nsizes{le=\"5\"} 1\n"),
            [
                "sizes is a gauge, and stock's a histogram",
                "sizes lacks the label verb",
                "sizes lacks the bucket 1000000"
            ]
        );
    }
}
