//! Collects what a container's environment refers to.

use std::io;

use k8s_openapi::api::core::v1::{Container, EnvVar, FileKeySelector, Pod, Service};
use xebec_node_core::{
    byte_budget::{BuildError, ByteBudget},
    env, env_file, pod,
};

use super::{Kubelet, pod_volumes::ReadyVolumes};
use crate::{objects::ObjectError, volumes::sub_path};

/// The largest file that `fileKeyRef` reads.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The most that is read for one container. Each variable reads its file again.
const READ_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum EnvironmentError {
    #[error(transparent)]
    Objects(#[from] ObjectError),
    #[error(transparent)]
    Build(#[from] BuildError<env::Error>),
    #[error("couldn't parse env file {0:?}: {1}")]
    File(String, io::Error),
    #[error("environment variable key {:?} not found in file {:?}", .0.key, .0.path)]
    Key(FileKeySelector),
}

impl Kubelet {
    pub(super) async fn environment(
        &self,
        pod: &Pod,
        spec: &Container,
        pod_ips: &[String],
        volumes: &ReadyVolumes,
    ) -> Result<Vec<(String, String)>, EnvironmentError> {
        let objects = self.settings.objects.for_container(pod, spec).await?;
        let services = self.settings.services.as_ref().map(xebec_client::Cache::list).unwrap_or_default();
        let services: Vec<&Service> = services.iter().map(AsRef::as_ref).collect();

        let pod = env::with_default_limits(pod, &self.allocatable());
        let mut spec = pod::container(&pod, &spec.name).unwrap_or(spec).clone();

        let mut budget = ByteBudget::new(ByteBudget::PROCESS_BYTES_MAX);
        let mut reads = ByteBudget::new(READ_BYTES_MAX);
        for variable in spec.env.take().unwrap_or_default() {
            let Some(resolved) = self.resolve_on_node(variable, volumes, &mut reads)? else { continue };
            budget.charge(resolved.value.as_ref().map_or(0, String::len)).map_err(BuildError::from)?;
            spec.env.get_or_insert_default().push(resolved);
        }

        Ok(env::environment(&pod, &spec, &objects, &services, &self.downward_values(pod_ips.to_vec()), &mut budget)?)
    }

    /// Turns a variable whose source is on this node into a literal; `None` if it is optional and absent.
    fn resolve_on_node(
        &self,
        variable: EnvVar,
        volumes: &ReadyVolumes,
        reads: &mut ByteBudget,
    ) -> Result<Option<EnvVar>, EnvironmentError> {
        let source = variable.value_from.clone().unwrap_or_default();
        let value = if let Some(file) = source.file_key_ref {
            match read_key(&file, volumes, reads).map_err(|error| EnvironmentError::File(file.path.clone(), error))? {
                Some(value) => value,
                None if file.optional == Some(true) => return Ok(None),
                None => return Err(EnvironmentError::Key(file)),
            }
        } else if source.field_ref.is_some_and(|field| field.field_path == "status.hostIPs") {
            self.host_ips().join(",")
        } else {
            return Ok(Some(variable));
        };

        // Literals are expanded later, which must leave this value as it is.
        Ok(Some(EnvVar { name: variable.name, value: Some(value.replace('$', "$$")), value_from: None }))
    }
}

fn read_key(file: &FileKeySelector, volumes: &ReadyVolumes, reads: &mut ByteBudget) -> io::Result<Option<String>> {
    let volume =
        volumes.get(&file.volume_name).ok_or_else(|| io::Error::other(format!("no volume {:?}", file.volume_name)))?;
    let content = match sub_path::read(&volume.mounted.path, file.path.trim_start_matches('/'), FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && file.optional == Some(true) => return Ok(None),
        content => content?,
    };

    reads.charge(content.len()).map_err(io::Error::other)?;
    env_file::lookup(&String::from_utf8_lossy(&content), &file.key).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{kubelet::pod_volumes::ReadyVolume, volumes::Mounted};

    #[test]
    fn each_read_of_an_env_file_counts_against_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("env"), "A='1'\n").unwrap();
        let mounted = Mounted { path: dir.path().to_owned(), read_only: false };
        let volume = ReadyVolume { mounted, dir_name: "v".into(), takes_label: false, group: None };
        let volumes = ReadyVolumes::from([("v".to_owned(), volume)]);
        let file = FileKeySelector { key: "A".into(), path: "env".into(), volume_name: "v".into(), optional: None };

        let mut reads = ByteBudget::new(10);
        assert_eq!(read_key(&file, &volumes, &mut reads).unwrap().as_deref(), Some("1"));
        assert!(read_key(&file, &volumes, &mut reads).is_err());
    }
}
