//! Volumes that are paths of the host, named by the pod or by a PersistentVolume.

use std::{
    fs::{self, FileType},
    io,
    os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, OpenOptionsExt as _},
    path::PathBuf,
};

use k8s_openapi::api::core::v1::HostPathVolumeSource;

use super::{Mounted, VolumeError, VolumeRequest, ownership};

pub(super) fn set_up(request: &VolumeRequest) -> Result<Mounted, VolumeError> {
    let read_only = request.is_read_only_claim();
    let spec = request.persistent_spec();
    if spec.and_then(|spec| spec.mount_options.as_ref()).is_some_and(|options| !options.is_empty()) {
        return Err(request.failed(io::Error::other("spec.mountOptions of the PersistentVolume is not supported")));
    }
    if let Some(source) = request.volume.host_path.as_ref().or(spec.and_then(|spec| spec.host_path.as_ref())) {
        create(source).map_err(|error| request.failed(error))?;
        return Ok(Mounted { path: checked(source)?, read_only });
    }

    // Only a kubelet without `NodeVolumes` gets here with a local volume.
    let Some(local) = spec.and_then(|spec| spec.local.as_ref()) else {
        return Err(VolumeError::Unsupported(request.volume.name.clone()));
    };
    let path = PathBuf::from(&local.path);
    fs::metadata(&path).map_err(|error| request.failed(error))?;
    if !read_only && request.fs_group().is_some() {
        ownership::set_dir_mode(&path, 0o775, request.fs_group()).map_err(|error| request.failed(error))?;
    }
    Ok(Mounted { path, read_only })
}

fn create(HostPathVolumeSource { path, type_ }: &HostPathVolumeSource) -> io::Result<()> {
    match type_.as_deref() {
        Some("DirectoryOrCreate") if !fs::exists(path)? => {
            fs::DirBuilder::new().recursive(true).mode(0o755).create(path)
        }
        Some("FileOrCreate") if !fs::exists(path)? => {
            fs::File::options().create(true).append(true).mode(0o644).open(path).map(drop)
        }
        _ => Ok(()),
    }
}

fn checked(HostPathVolumeSource { path, type_ }: &HostPathVolumeSource) -> Result<PathBuf, VolumeError> {
    let (wanted, is_wanted): (_, fn(&FileType) -> bool) = match type_.as_deref().unwrap_or_default() {
        "Directory" | "DirectoryOrCreate" => ("a directory", FileType::is_dir),
        "File" | "FileOrCreate" => ("a file", FileType::is_file),
        "Socket" => ("a socket file", FileType::is_socket),
        "CharDevice" => ("a character device", FileType::is_char_device),
        "BlockDevice" => ("a block device", FileType::is_block_device),
        _ => return Ok(path.into()),
    };
    if fs::metadata(path).is_ok_and(|found| is_wanted(&found.file_type())) {
        Ok(path.into())
    } else {
        Err(VolumeError::HostPath { path: path.clone(), wanted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_exact_and_an_existing_file_is_not_opened() {
        let source = |path: &str, type_: &str| HostPathVolumeSource { path: path.into(), type_: Some(type_.into()) };
        let verdicts =
            ["CharDevice", "BlockDevice", "Socket"].map(|type_| checked(&source("/dev/null", type_)).is_ok());
        assert_eq!(verdicts, [true, false, false]);
        create(&source("/proc/self/exe", "FileOrCreate")).unwrap();
    }
}
