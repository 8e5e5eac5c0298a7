//! The directories in which the container runtime looks for CNI plugins and their configuration.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use xebec_proto::cri::StatusRequest;

use crate::{
    files,
    machine::{config::Config, preflight},
};

/// Those of the node agent's configuration, and the runtime's own `loopback`.
const PLUGINS: [&str; 4] = ["ptp", "host-local", "portmap", "loopback"];
/// Where Debian, Fedora and the plugins' own releases install them.
const PACKAGE_DIRS: [&str; 3] = ["/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin"];
const CONF_DIR: &str = "/etc/cni/net.d";
const CONF_FILE: &str = "10-xebec.conflist";

pub(super) struct CniDirs {
    /// Empty if the runtime does not report them, as CRI-O.
    runtime_bin: Vec<PathBuf>,
    runtime_conf: Option<PathBuf>,
    /// Where plugins may be installed.
    installed: Vec<PathBuf>,
    agent_conf: PathBuf,
}

pub(super) struct Link {
    path: PathBuf,
    target: PathBuf,
}

impl CniDirs {
    /// A runtime that does not respond fails a check of its own.
    pub(super) async fn of(config: &Config) -> Self {
        let status = preflight::runtime(config).status(StatusRequest { verbose: true }).await;
        let reported = status.ok().and_then(|status| serde_json::from_str(status.get_ref().info.get("config")?).ok());
        Self::new(config, &reported.unwrap_or_default())
    }

    /// `reported` is containerd's configuration.
    fn new(config: &Config, reported: &Value) -> Self {
        let cni = &reported["cni"];
        let path = |value: &Value| value.as_str().filter(|dir| !dir.is_empty()).map(PathBuf::from);
        Self {
            runtime_bin: cni["binDirs"]
                .as_array()
                .into_iter()
                .flatten()
                .chain([&cni["binDir"]])
                .filter_map(path)
                .collect(),
            runtime_conf: path(&cni["confDir"]),
            installed: config
                .node_arg("cni-bin-dir")
                .map_or_else(|| PACKAGE_DIRS.map(PathBuf::from).into(), |dir| vec![dir.into()]),
            agent_conf: config.node_arg("cni-conf-dir").unwrap_or(CONF_DIR).into(),
        }
    }

    /// The links with which the runtime would find every plugin. Fails if one is not installed.
    pub(super) fn missing_links(&self) -> Result<Vec<Link>> {
        let mut links = Vec::new();
        for plugin in PLUGINS.into_iter().filter(|plugin| find(&self.runtime_bin, plugin).is_none()) {
            let Some(target) = find(&self.installed, plugin) else {
                bail!(
                    "{} has no CNI plugin {plugin}; install the package containernetworking-plugins, or set cni-bin-dir under args.node",
                    self.runtime_bin.first().unwrap_or(&self.installed[0]).display()
                );
            };
            links.extend(self.runtime_bin.first().map(|dir| Link { path: dir.join(plugin), target }));
        }
        Ok(links)
    }

    pub(super) fn link_plugins(&self) -> Result<()> {
        for Link { path, target } in self.missing_links()? {
            let failure = || {
                format!(
                    "failed to create {}; set the runtime's CNI bin_dir to the directory of {}",
                    path.display(),
                    target.display()
                )
            };

            files::create_dir(&self.runtime_bin[0], 0o755).with_context(failure)?;
            symlink(&target, &path).with_context(failure)?;
            errln!("linked {} to {}, for the container runtime", path.display(), target.display());
        }
        Ok(())
    }

    pub(super) fn check_configuration(&self) -> Result<()> {
        let resolved = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        if let Some(dir) = &self.runtime_conf
            && resolved(dir) != resolved(&self.agent_conf)
        {
            let dir = dir.display();
            bail!("the container runtime reads CNI configurations in {dir}; add cni-conf-dir={dir} under args.node");
        }

        // Only a warning: Multus sorts first on purpose, and delegates to the next file.
        for entry in fs::read_dir(&self.agent_conf).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.as_str() < CONF_FILE && [".conf", ".conflist", ".json"].iter().any(|suffix| name.ends_with(suffix))
            {
                errln!(
                    "warning: the runtime will use {} and not {CONF_FILE}; remove it, or add pod-network=none under args.node",
                    entry.path().display()
                );
            }
        }
        Ok(())
    }
}

fn find(dirs: &[PathBuf], plugin: &str) -> Option<PathBuf> {
    dirs.iter().map(|dir| dir.join(plugin)).find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn installed_plugins_are_linked_into_the_directory_of_the_runtime() {
        let packaged = tempfile::tempdir().unwrap();
        let searched = packaged.path().join("opt/cni/bin");
        let mut config = Config::default();
        config.args.node.push(format!("cni-bin-dir={}", packaged.path().display()));
        let dirs = CniDirs::new(&config, &json!({"cni": {"binDir": "", "binDirs": [searched]}}));

        let error = dirs.link_plugins().unwrap_err().to_string();
        assert!(error.contains("opt/cni/bin has no CNI plugin ptp; install"), "{error}");

        for plugin in PLUGINS {
            fs::write(packaged.path().join(plugin), plugin).unwrap();
        }
        dirs.link_plugins().unwrap();
        assert_eq!(fs::read_to_string(searched.join("portmap")).unwrap(), "portmap");
        assert!(dirs.missing_links().unwrap().is_empty());
    }

    #[test]
    fn the_runtime_must_read_the_configuration_that_the_agent_writes() {
        let dirs = CniDirs::new(&Config::default(), &json!({"cni": {"confDir": "/elsewhere"}}));
        assert!(dirs.check_configuration().unwrap_err().to_string().contains("add cni-conf-dir=/elsewhere"));
    }
}
