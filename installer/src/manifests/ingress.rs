//! The manifests of `xebec init --ingress`.

use jiff::Timestamp;

use super::directory::{ManifestFile, Manifests};

const TRAEFIK: &str = include_str!("../../manifests/traefik.yaml");
const GATEWAY_API: &str = include_str!("../../manifests/gateway-api.yaml");
/// As the manifest has it.
pub const IMAGE: &str = "docker.io/library/traefik:v3.7.23";

pub fn manifests(image: &str) -> Manifests {
    let traefik = TRAEFIK.replace(IMAGE, &format!("{image:?}"));
    let files = [("traefik.yaml", traefik), ("gateway-api.yaml", GATEWAY_API.to_owned())];
    Manifests(files.map(|(name, text)| (name.to_owned(), ManifestFile { modified: Timestamp::now(), text })).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::objects::parse;

    #[test]
    fn traefik_has_the_given_image_and_reports_to_nobody() {
        let objects = parse(&manifests("mirror.example/traefik:3").0["traefik.yaml"].text).unwrap();
        let deployment = objects.iter().find(|object| object.kind == "Deployment").unwrap();
        let container = &deployment.body["spec"]["template"]["spec"]["containers"][0];

        assert_eq!(container["image"], "mirror.example/traefik:3");
        for flag in ["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"] {
            assert!(container["args"].as_array().unwrap().contains(&flag.into()), "{flag}");
        }
    }

    #[test]
    fn no_crd_replaces_one_that_the_cluster_has() {
        assert_eq!(Vec::from_iter(parse(GATEWAY_API).unwrap().iter().map(|crd| crd.is_create_only())), [true; 7]);
    }
}
