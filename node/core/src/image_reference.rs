//! Image names: `[registry/]repository[:tag][@digest]` (the OCI distribution specification).

/// A name that no registry can have.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Failed to apply default image tag {0:?}: couldn't parse image name {0:?}: invalid reference format")]
pub struct InvalidReference(String);

/// The name, with `:latest` if it has neither a tag nor a digest.
///
/// # Errors
/// A part is empty, or has a character that it may not have.
pub fn with_default_tag(image: &str) -> Result<String, InvalidReference> {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let is_registry = |first: &str| first.contains(['.', ':']) || first != first.to_lowercase();
    let (registry, rest) = name.split_once('/').filter(|(first, _)| is_registry(first)).unwrap_or(("docker.io", name));
    let (repository, tag) = rest.split_once(':').map_or((rest, None), |(repository, tag)| (repository, Some(tag)));

    let is_made_of = |text: &str, signs: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
    };
    let is_component =
        |part: &str| is_made_of(part, "._-") && part.trim_matches(['.', '_', '-']) == part.to_lowercase();
    let is_valid = is_made_of(registry, ".-:[]")
        && !registry.ends_with(':')
        && repository.split('/').all(is_component)
        && tag.is_none_or(|tag| is_made_of(tag, "._-"))
        && digest.is_none_or(|digest| is_made_of(digest, ":+._-") && digest.contains(':'));

    match tag.or(digest) {
        _ if !is_valid => Err(InvalidReference(image.to_owned())),
        Some(_) => Ok(image.to_owned()),
        None => Ok(format!("{image}:latest")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_get_a_tag_or_are_rejected() {
        assert_eq!(with_default_tag("Host:5000/a/b").unwrap(), "Host:5000/a/b:latest");
        for complete in ["a:V1", "[::1]:5000/a@sha256:00"] {
            assert_eq!(with_default_tag(complete).unwrap(), complete);
        }
        for invalid in ["Nginx", "a:", "a:1:2", "https://r.example/a", "a:${TAG}", "r.example//a", "a@"] {
            assert!(with_default_tag(invalid).is_err(), "{invalid}");
        }
    }
}
