//! Which files a ConfigMap, Secret, downward API or projected volume holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use k8s_openapi::api::core::v1::{Container, DownwardAPIVolumeFile, KeyToPath, Pod, Volume, VolumeMount};

use crate::{
    byte_budget::{BuildError, ByteBudget},
    certificate_files,
    env::{self, DownwardValues, Objects},
    pod,
};

/// The default mode of a file.
pub const MODE_DEFAULT: i32 = 0o644;

/// A file of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// Its content.
    pub content: Vec<u8>,
    /// Its mode bits.
    pub mode: i32,
}

/// A volume's files by path relative to its root.
pub type Files = BTreeMap<String, File>;

/// A ServiceAccount token a projected volume asks for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProjectedToken {
    /// Audience; empty is the API server's.
    pub audience: String,
    /// Seconds it shall be good for.
    pub expiration_seconds: i64,
}

/// Why a volume cannot be filled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An object or key is missing.
    #[error(transparent)]
    Reference(#[from] env::Error),
    /// `items` names a key that is not there.
    #[error("references non-existent config key: {0}")]
    Key(String),
    /// A path leaves the volume.
    #[error("path {0:?} must stay inside the volume")]
    Path(String),
    /// A token was not provided.
    #[error("no service account token for audience {0:?}")]
    Token(String),
}

/// The tokens a volume needs before [`volume_files`] can fill it.
pub fn projected_tokens(volume: &Volume) -> Vec<ProjectedToken> {
    let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    sources
        .filter_map(|source| source.service_account_token.as_ref())
        .map(|token| ProjectedToken {
            audience: token.audience.clone().unwrap_or_default(),
            expiration_seconds: token.expiration_seconds.unwrap_or(3600),
        })
        .collect()
}

impl From<Error> for BuildError<Error> {
    fn from(error: Error) -> Self {
        Self::Invalid(error)
    }
}

/// The files of a volume so far.
struct Content<'a> {
    files: Files,
    budget: &'a mut ByteBudget,
}

impl Content<'_> {
    fn insert(&mut self, path: &str, file: File) -> Result<(), BuildError<Error>> {
        self.budget.charge_entry(path, &file.content)?;
        self.files.insert(checked(path)?, file);
        Ok(())
    }
}

/// The files of a volume that is made of API objects, but for its [`certificate_files`]; `None` if it is of another kind.
pub fn volume_files(
    pod: &Pod,
    volume: &Volume,
    objects: &Objects,
    tokens: &BTreeMap<ProjectedToken, String>,
    facts: &DownwardValues,
    budget: &mut ByteBudget,
) -> Result<Option<Files>, BuildError<Error>> {
    let mut files = Content { files: Files::new(), budget };
    if let Some(source) = &volume.config_map {
        let data = object(objects.config_maps.get(&source.name), "configmap", &source.name, source.optional)?;
        let mode = source.default_mode.unwrap_or(MODE_DEFAULT);
        add(&mut files, data, source.items.as_deref(), mode, source.optional)?;
    } else if let Some(source) = &volume.secret {
        let name = source.secret_name.clone().unwrap_or_default();
        let data = object(objects.secrets.get(&name), "secret", &name, source.optional)?;
        let mode = source.default_mode.unwrap_or(MODE_DEFAULT);
        add(&mut files, data, source.items.as_deref(), mode, source.optional)?;
    } else if let Some(source) = &volume.downward_api {
        let mode = source.default_mode.unwrap_or(MODE_DEFAULT);
        downward(&mut files, pod, source.items.as_deref().unwrap_or_default(), mode, facts)?;
    } else if let Some(projected) = &volume.projected {
        let mode = projected.default_mode.unwrap_or(MODE_DEFAULT);
        for source in projected.sources.iter().flatten() {
            if let Some(source) = &source.config_map {
                let data = object(objects.config_maps.get(&source.name), "configmap", &source.name, source.optional)?;
                add(&mut files, data, source.items.as_deref(), mode, source.optional)?;
            } else if let Some(source) = &source.secret {
                let data = object(objects.secrets.get(&source.name), "secret", &source.name, source.optional)?;
                add(&mut files, data, source.items.as_deref(), mode, source.optional)?;
            } else if let Some(source) = &source.downward_api {
                downward(&mut files, pod, source.items.as_deref().unwrap_or_default(), mode, facts)?;
            } else if let Some(source) = &source.service_account_token {
                let projection = ProjectedToken {
                    audience: source.audience.clone().unwrap_or_default(),
                    expiration_seconds: source.expiration_seconds.unwrap_or(3600),
                };
                let token = tokens.get(&projection).ok_or_else(|| Error::Token(projection.audience.clone()))?;

                let mode = token_mode(pod, mode);
                files.insert(&source.path, File { content: token.clone().into_bytes(), mode })?;
            }
        }
    } else {
        return Ok(None);
    }

    Ok(Some(files.files))
}

/// Only its owner or the pod's group can read a token, where either is known.
pub(super) fn token_mode(pod: &Pod, default: i32) -> i32 {
    let has_group = pod::spec(pod).security_context.as_ref().is_some_and(|context| context.fs_group.is_some());
    if has_group || common_user(pod).is_some() { 0o600 } else { default }
}

type Data = BTreeMap<String, Vec<u8>>;

fn object<'a>(
    found: Option<&'a Data>,
    kind: &'static str,
    name: &str,
    optional: Option<bool>,
) -> Result<Option<&'a Data>, Error> {
    match found {
        None if optional != Some(true) => Err(env::Error::NoObject { kind, name: name.to_owned() }.into()),
        found => Ok(found),
    }
}

fn add(
    files: &mut Content<'_>,
    data: Option<&Data>,
    items: Option<&[KeyToPath]>,
    mode: i32,
    optional: Option<bool>,
) -> Result<(), BuildError<Error>> {
    let Some(data) = data else { return Ok(()) };
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        for (key, value) in data {
            files.insert(key, File { content: value.clone(), mode })?;
        }
        return Ok(());
    };

    for item in items {
        match data.get(&item.key) {
            Some(value) => {
                let mode = item.mode.unwrap_or(mode);
                files.insert(&item.path, File { content: value.clone(), mode })?;
            }
            None if optional == Some(true) => {}
            None => return Err(Error::Key(item.key.clone()).into()),
        }
    }
    Ok(())
}

fn downward(
    files: &mut Content<'_>,
    pod: &Pod,
    items: &[DownwardAPIVolumeFile],
    mode: i32,
    facts: &DownwardValues,
) -> Result<(), BuildError<Error>> {
    for item in items {
        let content = if let Some(field) = &item.field_ref {
            env::field_value(pod, field, facts).map_err(Error::from)?
        } else if let Some(resource) = &item.resource_field_ref {
            env::resource_value(pod, &Container::default(), resource, facts)
        } else {
            continue;
        };

        let file = File { content: content.into_bytes(), mode: item.mode.unwrap_or(mode) };
        files.insert(&item.path, file)?;
    }
    Ok(())
}

/// The path without empty and `.` components.
pub(super) fn checked(path: &str) -> Result<String, Error> {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let is_inside =
        !path.starts_with('/') && !parts.contains(&"..") && parts.first().is_some_and(|first| !first.starts_with(".."));
    if is_inside { Ok(parts.join("/")) } else { Err(Error::Path(path.to_owned())) }
}

/// Whether a volume is made of API objects.
pub fn has_content(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// The `runAsUser` that all containers of a pod have.
fn common_user(pod: &Pod) -> Option<u32> {
    let of_pod = pod::spec(pod).security_context.as_ref().and_then(|context| context.run_as_user);
    let mut users =
        pod::containers(pod).map(|each| each.security_context.as_ref().and_then(|own| own.run_as_user).or(of_pod));
    let first = users.next()??;
    if users.all(|user| user == Some(first)) { first.try_into().ok() } else { None }
}

/// The owners of a volume's files that are not root's, by path: tokens and certificates belong to the user that all containers
/// run as.
pub fn owners(pod: &Pod, volume: &Volume) -> BTreeMap<String, u32> {
    let user = common_user(pod);
    let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    let tokens = sources.filter_map(|source| Some(source.service_account_token.as_ref()?.path.as_str()));
    tokens.chain(certificate_files::paths(volume)).filter_map(|path| Some((checked(path).ok()?, user?))).collect()
}

/// The directories in a volume at which containers mount other volumes. None takes the name of one of its `files`.
pub fn nested_mount_points(pod: &Pod, volume: &str, files: &Files) -> BTreeSet<PathBuf> {
    let taken: BTreeSet<Component<'_>> = files.keys().filter_map(|path| Path::new(path).components().next()).collect();
    let is_free = |path: &Path| path.components().next().is_some_and(|first| !taken.contains(&first));

    let mut nested = BTreeSet::new();
    for container in pod::containers(pod).chain(&pod::ephemeral_containers(pod)) {
        let mut mounts: Vec<&VolumeMount> = container.volume_mounts.iter().flatten().collect();
        mounts.sort_by(|a, b| Path::new(&a.mount_path).cmp(Path::new(&b.mount_path)));

        // A mount point is in the nearest mount above it, which in this order is on top of the stack.
        let mut above: Vec<&VolumeMount> = Vec::new();
        for inner in mounts {
            let path = Path::new(&inner.mount_path);
            while above.last().is_some_and(|outer| !path.starts_with(&outer.mount_path)) {
                above.pop();
            }

            if let Some(outer) = above.last()
                && outer.name == volume
                && [&outer.sub_path, &outer.sub_path_expr].into_iter().flatten().all(String::is_empty)
                && let Ok(below) = path.strip_prefix(&outer.mount_path)
                && let Ok(below) = checked(&below.to_string_lossy())
                && is_free(Path::new(&below))
            {
                nested.insert(PathBuf::from(below));
            }
            above.push(inner);
        }
    }
    nested
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn fill(volume: Value) -> Result<Vec<(String, String, i32)>, String> {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "d"}, "spec": {"containers": []}}))
                .unwrap();
        let volume: Volume = serde_json::from_value(volume).unwrap();
        let mut objects = Objects::default();
        objects.config_maps.insert("m".into(), [("k".to_owned(), b"v".to_vec())].into());
        let tokens = projected_tokens(&volume).into_iter().map(|projection| (projection, "t".to_owned())).collect();
        let files = volume_files(
            &pod,
            &volume,
            &objects,
            &tokens,
            &DownwardValues::default(),
            &mut ByteBudget::new(ByteBudget::VOLUMES_BYTES_MAX),
        )
        .map_err(|e| e.to_string())?;
        let shown = |(path, file): (String, File)| (path, String::from_utf8(file.content).unwrap(), file.mode);
        Ok(files.unwrap().into_iter().map(shown).collect())
    }

    #[test]
    fn volumes_hold_what_their_sources_say() {
        let row = |path: &str, content: &str, mode| (path.to_owned(), content.to_owned(), mode);
        assert_eq!(fill(json!({"name": "v", "configMap": {"name": "m"}})).unwrap(), [row("k", "v", 0o644)]);
        let items =
            json!({"name": "v", "configMap": {"name": "m", "items": [{"key": "k", "path": "a/b", "mode": 256}]}});
        assert_eq!(fill(items).unwrap(), [row("a/b", "v", 0o400)]);
        let projected = json!({"name": "v", "projected": {"sources": [
            {"serviceAccountToken": {"path": "token"}}, {"configMap": {"name": "m"}},
            {"downwardAPI": {"items": [{"path": "ns", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}]}});
        assert_eq!(fill(projected).unwrap(), [row("k", "v", 0o644), row("ns", "d", 0o644), row("token", "t", 0o644)]);
        assert_eq!(fill(json!({"name": "v", "secret": {"secretName": "s", "optional": true}})).unwrap(), []);
    }

    #[test]
    fn paths_are_cleaned() {
        assert_eq!(
            ["./a", "a//b/", "./..data", "."].map(|path| checked(path).ok()),
            [Some("a".into()), Some("a/b".into()), None, None]
        );
    }

    #[test]
    fn mounts_below_a_volume_get_directories_that_stay_inside_it() {
        let mounts = [("v", "/app/"), ("w", "/app/a/tls"), ("w", "/apple"), ("w", "/app/../x"), ("w", "/app/file")];
        let mounts = mounts.map(|(name, path)| json!({"name": name, "mountPath": path}));
        let pod = serde_json::from_value(json!({"spec": {"containers": [{"volumeMounts": mounts}]}})).unwrap();
        let files = [("file".to_owned(), File { content: Vec::new(), mode: 0 })].into();
        assert_eq!(nested_mount_points(&pod, "v", &files), [PathBuf::from("a/tls")].into());
    }

    #[test]
    fn a_token_belongs_to_the_user_of_all_containers() {
        let volume =
            serde_json::from_value(json!({"projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}))
                .unwrap();
        for (second, expected) in [(7, Some(&7)), (8, None)] {
            let spec = json!({"securityContext": {"runAsUser": 7}, "containers": [{}, {"securityContext": {"runAsUser": second}}]});
            assert_eq!(owners(&serde_json::from_value(json!({"spec": spec})).unwrap(), &volume).get("t"), expected);
        }
    }

    #[test]
    fn what_is_missing_or_leaves_the_volume_is_refused() {
        let missing = json!({"name": "v", "secret": {"secretName": "s"}});
        assert_eq!(fill(missing).unwrap_err(), "secret \"s\" not found");
        let outside = json!({"name": "v", "configMap": {"name": "m", "items": [{"key": "k", "path": "../x"}]}});
        assert!(fill(outside).unwrap_err().contains("inside the volume"));
    }

    #[test]
    fn only_the_nearest_volume_gets_a_mount_point() {
        let mounts = [("x", "/app/a/b"), ("x", "/app-2"), ("v", "/app"), ("x", "/app/c"), ("w", "/app/a")];
        let mounts = mounts.map(|(name, path)| json!({"name": name, "mountPath": path}));
        let pod = serde_json::from_value(json!({"spec": {"containers": [{"volumeMounts": mounts}]}})).unwrap();

        assert_eq!(nested_mount_points(&pod, "v", &Files::new()), BTreeSet::from(["a", "c"].map(PathBuf::from)));
        assert_eq!(nested_mount_points(&pod, "w", &Files::new()), BTreeSet::from([PathBuf::from("b")]));
    }
}
