//! Reading of kubeconfig files.

use std::{env, fs, io, path::Path};

use kube::config::{Kubeconfig, KubeconfigError};
use secrecy::ExposeSecret as _;
use serde_json::Value;
use xebec_yaml::Configuration;

/// Reads a kubeconfig file, or merges a list of them in the form of `KUBECONFIG`: as with kubectl, the first value wins and
/// missing files are skipped.
///
/// # Errors
/// No file exists, or one is invalid. The error names the line and the key, and quotes nothing of the file, which holds credentials.
pub fn read_kubeconfig(paths: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let files: Vec<_> = env::split_paths(paths).filter(|path| path.exists()).collect();
    if paths.exists() || files.is_empty() {
        return read_file(paths);
    }
    files.iter().try_fold(Kubeconfig::default(), |merged, path| merged.merge(read_file(path)?))
}

fn read_file(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let unreadable = |cause| KubeconfigError::ReadConfig(cause, path.to_owned());
    let invalid = |problem: String| unreadable(io::Error::new(io::ErrorKind::InvalidData, problem));

    let bytes = fs::read(path).map_err(unreadable)?;
    let text = xebec_yaml::text(&bytes).map_err(|error| invalid(error.to_string()))?;
    let parsed = Kubeconfig::from_yaml(&text).or_else(|error| with_incomplete_contexts(&text).ok_or(error));
    let mut config = parsed.map_err(|error| {
        let KubeconfigError::Parse(cause) = &error else { return error };
        let line = cause.location().map(|at| format!(" at line {}", at.line())).unwrap_or_default();
        invalid(first_mistake(&bytes).unwrap_or_else(|| format!("invalid YAML or field{line}")))
    })?;

    resolve_paths(&mut config, path.parent().unwrap_or(path));
    Ok(as_kubectl_reads_it(config))
}

/// What is wrong in the first document, by line and key. The library's own message may quote a credential.
fn first_mistake(content: &[u8]) -> Option<String> {
    let mut file = match Configuration::parse(content) {
        Ok(file) => file,
        Err(mistake) => return Some(mistake),
    };
    complete_contexts(&mut file.value);
    let mistake = xebec_yaml::decode::<Kubeconfig>(&file.value, "").err()?;
    Some(file.locate(&mistake.to_string()))
}

/// kubectl minds a context without a cluster only if it is used, and `kubectl config set-context` writes such.
fn with_incomplete_contexts(text: &str) -> Option<Kubeconfig> {
    let mut config = xebec_yaml::read(text.as_bytes()).ok()?.value;
    config.get("contexts")?.as_array()?;
    complete_contexts(&mut config);

    // A second document would be lost.
    let documents = xebec_yaml::documents(text);
    let count = documents.iter().filter(|(_, document)| !xebec_yaml::is_blank(document)).count();
    (count == 1).then(|| serde_json::from_value(config).ok())?
}

fn complete_contexts(config: &mut Value) {
    for named in config.get_mut("contexts").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(Value::Object(context)) = named.get_mut("context") {
            context.retain(|_, value| !value.is_null());
            context.entry("cluster").or_insert_with(|| "".into());
        }
    }
}

/// Files are relative to the kubeconfig that names them. So is a plugin's command, unless it is a bare name for `PATH`.
fn resolve_paths(config: &mut Kubeconfig, dir: &Path) {
    let resolve = |file: &mut Option<String>| {
        let resolved = file.as_deref().filter(|file| !file.is_empty()).map(|file| dir.join(file));
        *file = resolved.map(|path| path.to_string_lossy().into_owned());
    };

    for cluster in config.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        resolve(&mut cluster.certificate_authority);
    }
    for user in config.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        resolve(&mut user.client_certificate);
        resolve(&mut user.client_key);
        resolve(&mut user.token_file);

        if let Some(plugin) = &mut user.exec
            && plugin.command.as_ref().is_some_and(|command| command.contains('/'))
        {
            resolve(&mut plugin.command);
        }
    }
}

/// Go takes an empty string for none, and its base64 may be wrapped.
fn as_kubectl_reads_it(mut config: Kubeconfig) -> Kubeconfig {
    let unwrapped = |data: &str| data.split_whitespace().collect::<String>();

    for cluster in config.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        cluster.certificate_authority_data = cluster.certificate_authority_data.as_deref().map(unwrapped);
        for field in [&mut cluster.tls_server_name, &mut cluster.proxy_url, &mut cluster.certificate_authority_data] {
            field.take_if(|text| text.is_empty());
        }
    }
    for user in config.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        user.client_certificate_data = user.client_certificate_data.as_deref().map(unwrapped);
        user.client_key_data = user.client_key_data.as_ref().map(|key| unwrapped(key.expose_secret()).into());
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_line_and_quotes_no_credential() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, expected) in [
            ("users:\n- name: a\n  user:\n    token: s3cr3t\n\tas: b\n", "invalid YAML at line"),
            ("users:\n- name: a\n  user: s3cr3t\n", "line 3: users[0].user: expected a map"),
            ("users:\n- name: a\n  user:\n    token: [s3cr3t]\n", "line 4: users[0].user.token: expected a string"),
        ] {
            fs::write(&file, text).unwrap();
            let error = format!("{:?}", read_kubeconfig(file.path()).unwrap_err());
            assert!(error.contains(expected) && !error.contains("s3cr3t"), "{error}");
        }
    }

    #[test]
    fn base64_may_be_wrapped_and_an_empty_name_is_none() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cluster = "{tls-server-name: '', certificate-authority-data: \"YWJj\\nZGVm\\n\"}";
        fs::write(&file, format!("clusters: [{{name: a, cluster: {cluster}}}]")).unwrap();

        let cluster = read_kubeconfig(file.path()).unwrap().clusters.remove(0).cluster.unwrap();
        assert_eq!((cluster.tls_server_name, cluster.certificate_authority_data), (None, Some("YWJjZGVm".into())));
    }

    #[test]
    fn a_context_may_lack_its_cluster_and_files_are_beside_the_kubeconfig() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let users = "users: [{name: a, user: {tokenFile: token, client-key: '', exec: {command: aws}}}]";
        fs::write(&path, format!("contexts: [{{name: unused, context: {{user: a}}}}]\n{users}")).unwrap();

        let user = read_kubeconfig(&path).unwrap().auth_infos.remove(0).auth_info.unwrap();
        assert_eq!(user.token_file.as_deref(), dir.path().join("token").to_str());
        assert_eq!(user.client_key, None);
        assert_eq!(user.exec.unwrap().command.as_deref(), Some("aws"));
    }

    #[test]
    fn a_list_is_merged_and_the_first_value_wins() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a"), "current-context: a").unwrap();
        fs::write(dir.path().join("b"), "current-context: b\nusers: [{name: b}]").unwrap();

        let list = env::join_paths(["missing", "a", "b"].map(|name| dir.path().join(name))).unwrap();
        let merged = read_kubeconfig(list.as_ref()).unwrap();
        assert_eq!(merged.current_context.as_deref(), Some("a"));
        assert_eq!(merged.auth_infos.len(), 1);
    }
}
