//! The objects in manifest files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use xebec_api::meta;

/// Reads files, and those directly in directories. What a server sets is left out.
pub fn read(paths: &[PathBuf]) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for path in paths {
        for file in files(path)? {
            objects.extend(read_file(&file).with_context(|| format!("failed to read {}", file.display()))?);
        }
    }
    ensure!(!objects.is_empty(), "--manifests: no object was found");

    for object in &mut objects {
        meta::remove(object, &["status"]);
        meta::metadata_mut(object).retain(|field, _| ["name", "labels", "annotations"].contains(&field.as_str()));
    }
    Ok(objects)
}

fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|own| ["json", "yaml", "yml"].iter().any(|known| own == *known)));
    files.sort();
    Ok(files)
}

fn read_file(file: &Path) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for document in fs::read_to_string(file)?.split("\n---") {
        match xebec_yaml::read(format!("{document}\n").as_bytes())?.value {
            Value::Null => {}
            Value::Array(items) => objects.extend(items),
            list if meta::kind(&list) == "List" => objects.extend_from_slice(meta::list_at(&list, &["items"])),
            object => objects.push(object),
        }
    }

    ensure!(
        objects.iter().all(|each| !meta::kind(each).is_empty() && !meta::name(each).is_empty()),
        "a document has no kind or name"
    );
    Ok(objects)
}
