//! Reading of kubeconfig files.

use std::{env, io, path::Path};

use kube::config::{Kubeconfig, KubeconfigError};
use secrecy::ExposeSecret as _;

/// Reads a kubeconfig file, or merges a list of them in the form of `KUBECONFIG`: as with kubectl, the first value wins and
/// missing files are skipped.
///
/// # Errors
/// No file exists, or one is invalid. The error names the line, and quotes nothing of the file, which holds credentials.
pub fn read_kubeconfig(paths: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let files: Vec<_> = env::split_paths(paths).filter(|path| path.exists()).collect();
    if paths.exists() || files.is_empty() {
        return read_file(paths);
    }
    files.iter().try_fold(Kubeconfig::default(), |merged, path| merged.merge(read_file(path)?))
}

fn read_file(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    Kubeconfig::read_from(path).map(as_kubectl_reads_it).map_err(|error| {
        let KubeconfigError::Parse(cause) = &error else { return error };
        let line = cause.location().map(|at| format!(" at line {}", at.line())).unwrap_or_default();
        let cause = io::Error::new(io::ErrorKind::InvalidData, format!("invalid YAML or field{line}"));
        KubeconfigError::ReadConfig(cause, path.to_owned())
    })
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
    use std::fs;

    use super::*;

    #[test]
    fn an_error_names_the_line_and_quotes_no_credential() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["users:\n- name: a\n  user:\n    token: s3cr3t\n\tas: b\n", "users:\n- name: a\n  user: s3cr3t\n"]
        {
            fs::write(&file, text).unwrap();
            let error = format!("{:?}", read_kubeconfig(file.path()).unwrap_err());
            assert!(error.contains("at line") && !error.contains("s3cr3t"), "{error}");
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
