//! The static pods of a kubeadm master, and what becomes of their flags.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::args;

/// Flags that connect the components to each other, or that the `cluster` section or the store holds. A master sets its own.
const WIRING: &str = "advertise-address kubeconfig authentication-kubeconfig authorization-kubeconfig etcd-servers \
    etcd-cafile etcd-certfile etcd-keyfile kubelet-client-certificate kubelet-client-key service-cluster-ip-range \
    cluster-cidr leader-elect emulated-version";
const ETCD_WIRING: &str = "name data-dir wal-dir advertise-client-urls listen-client-urls listen-peer-urls \
    initial-advertise-peer-urls initial-cluster initial-cluster-state initial-cluster-token force-new-cluster cert-file \
    key-file trusted-ca-file client-cert-auth peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth";
/// Entries that say what a master does anyway. `PKI` stands for kubeadm's certificate directory.
const IMPLIED: [&str; 28] = [
    "allocate-node-cidrs=true",
    "allow-privileged=true",
    "authorization-mode=Node,RBAC",
    "client-ca-file=PKI/ca.crt",
    "cluster-name=kubernetes",
    "cluster-signing-cert-file=PKI/ca.crt",
    "cluster-signing-key-file=PKI/ca.key",
    "controllers=*,bootstrapsigner,tokencleaner",
    "enable-admission-plugins=NodeRestriction",
    "enable-bootstrap-token-auth=true",
    "kubelet-certificate-authority=PKI/ca.crt",
    "profiling=false",
    "proxy-client-cert-file=PKI/front-proxy-client.crt",
    "proxy-client-key-file=PKI/front-proxy-client.key",
    "requestheader-allowed-names=front-proxy-client",
    "requestheader-client-ca-file=PKI/front-proxy-ca.crt",
    "requestheader-extra-headers-prefix=X-Remote-Extra-",
    "requestheader-group-headers=X-Remote-Group",
    "requestheader-username-headers=X-Remote-User",
    "root-ca-file=PKI/ca.crt",
    "secure-port=6443",
    "service-account-key-file=PKI/sa.pub",
    "service-account-private-key-file=PKI/sa.key",
    "service-account-signing-key-file=PKI/sa.key",
    "snapshot-count=10000",
    "tls-cert-file=PKI/apiserver.crt",
    "tls-private-key-file=PKI/apiserver.key",
    "use-service-account-credentials=true",
];
/// What kubeadm passes to etcd 3.5, and its name since 3.6.
const RENAMED: [(&str, &str); 2] = [
    ("experimental-initial-corrupt-check=", "feature-gates=InitialCorruptCheck="),
    ("experimental-watch-progress-notify-interval=", "watch-progress-notify-interval="),
];
/// The API server's flags that `join` and the other commands rely on.
const FIXED: [&str; 3] = ["secure-port", "tls-cert-file", "tls-private-key-file"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    ApiServer,
    ControllerManager,
    Scheduler,
    Etcd,
}

impl Component {
    /// The name of its program, its container and its manifest.
    pub fn name(self) -> &'static str {
        match self {
            Self::ApiServer => "kube-apiserver",
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::Etcd => "etcd",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Treatment {
    /// The master sets it itself.
    Replace,
    /// It goes into config.yaml, if the component accepts it.
    Keep,
    /// An installed master cannot have another value than the default.
    Reject,
}

pub struct StaticPod {
    pub component: Component,
    /// As config.yaml has them: `flag=value`.
    pub args: Vec<String>,
    /// The names of its environment variables.
    pub variables: Vec<String>,
    image: String,
    /// Paths in the container, each with its path on the host.
    mounts: Vec<(PathBuf, PathBuf)>,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn with_current_name(arg: String) -> String {
    RENAMED.iter().find_map(|(old, new)| Some(format!("{new}{}", arg.strip_prefix(old)?))).unwrap_or(arg)
}

impl StaticPod {
    /// `None` unless the manifest runs the component's program directly, with flags.
    pub fn parse(component: Component, manifest: &Value) -> Option<Self> {
        let spec = &manifest["spec"];
        let container = items(&spec["containers"]).find(|container| container["name"] == component.name())?;
        let mut words = items(&container["command"]).chain(items(&container["args"])).map(Value::as_str);
        if !words.next()??.ends_with(component.name()) {
            return None;
        }

        let mut args: Vec<String> = Vec::new();
        for word in words {
            let word = word?;
            match args.last_mut() {
                _ if word.starts_with('-') => args.push(word.trim_start_matches('-').to_owned()),
                Some(flag) if !flag.contains('=') => *flag = format!("{flag}={word}"),
                _ => return None,
            }
        }

        let on_host = |mount: &Value| {
            let volume = items(&spec["volumes"]).find(|volume| volume["name"] == mount["name"])?;
            let mut path = PathBuf::from(volume["hostPath"]["path"].as_str()?);
            path.extend(mount["subPath"].as_str());
            Some((mount["mountPath"].as_str()?.into(), path))
        };
        Some(Self {
            component,
            args: args.into_iter().map(with_current_name).collect(),
            variables: items(&container["env"]).filter_map(|each| Some(each["name"].as_str()?.to_owned())).collect(),
            image: container["image"].as_str()?.to_owned(),
            mounts: items(&container["volumeMounts"]).filter_map(on_host).collect(),
        })
    }

    pub fn value(&self, flag: &str) -> Option<&str> {
        args::value(&self.args, flag)
    }

    /// The 34 of `--emulated-version=1.34`, or else of an image with the tag `v1.34.3`.
    pub fn minor_version(&self) -> Option<u32> {
        let emulated = self.value("emulated-version").map(|version| version.trim_start_matches("kube="));
        let version = emulated.or_else(|| Some(self.image.split_once(":v")?.1))?;
        version.trim_start_matches('v').strip_prefix("1.")?.split('.').next()?.parse().ok()
    }

    pub fn host_path(&self, in_container: &Path) -> PathBuf {
        let below =
            self.mounts.iter().filter_map(|(inside, host)| Some((in_container.strip_prefix(inside).ok()?, host)));
        match below.min_by_key(|(rest, _)| rest.components().count()) {
            Some((rest, host)) => host.components().chain(rest.components()).collect(),
            None => in_container.to_owned(),
        }
    }

    /// All values of a repeated flag are treated alike, since one in config.yaml replaces the master's whole list.
    pub fn treatment(&self, flag: &str, pki_dir: &str) -> Treatment {
        let is_api_server = self.component == Component::ApiServer;
        let wiring = if self.component == Component::Etcd { ETCD_WIRING } else { WIRING };
        let is_wiring = wiring.split(' ').any(|name| name == flag) || (is_api_server && flag == "bind-address");

        let mut entries = self.args.iter().filter(|arg| args::split(arg).0 == flag);
        if is_wiring || entries.all(|arg| IMPLIED.contains(&arg.replacen(pki_dir, "PKI", 1).as_str())) {
            Treatment::Replace
        } else if is_api_server && FIXED.contains(&flag) {
            Treatment::Reject
        } else {
            Treatment::Keep
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(component: Component, command: &str) -> Option<StaticPod> {
        let container = json!({
            "name": component.name(), "image": "mirror:5000/k8s:v1.34.3@sha256:00", "command": Vec::from_iter(command.split(' ')),
            "volumeMounts": [{"name": "dir", "mountPath": "/in"}, {"name": "file", "mountPath": "/in/policy"}],
        });
        let volumes =
            json!([{"name": "dir", "hostPath": {"path": "/out"}}, {"name": "file", "hostPath": {"path": "/p"}}]);
        StaticPod::parse(component, &json!({"spec": {"containers": [container], "volumes": volumes}}))
    }

    #[test]
    fn flags_version_and_mounts_are_read() {
        let read = pod(Component::ApiServer, "kube-apiserver --a=b -v 2 --c --experimental-initial-corrupt-check=true")
            .unwrap();
        assert_eq!(read.args, ["a=b", "v=2", "c", "feature-gates=InitialCorruptCheck=true"]);
        assert_eq!(read.minor_version(), Some(34));

        let on_host = ["/in/a", "/in/policy", "/inner"].map(|path| read.host_path(path.as_ref()).into_os_string());
        assert_eq!(on_host, ["/out/a", "/p", "/inner"]);
        assert!(pod(Component::ApiServer, "sh -c kube-apiserver").is_none());
    }

    #[test]
    fn an_emulated_version_is_the_clusters_and_is_not_kept_as_a_flag() {
        for flag in ["--emulated-version=1.33", "--emulated-version=kube=1.33"] {
            let read = pod(Component::ApiServer, &format!("kube-apiserver {flag}")).unwrap();
            assert_eq!(read.minor_version(), Some(33));
            assert_eq!(read.treatment("emulated-version", "/pki"), Treatment::Replace);
        }
    }

    #[test]
    fn only_what_differs_from_a_master_is_kept_and_never_etcds_directories() {
        for (component, flags, expected) in [
            (Component::ApiServer, "--service-account-key-file=/pki/sa.pub", Treatment::Replace),
            (
                Component::ApiServer,
                "--service-account-key-file=/pki/sa.pub --service-account-key-file=/b",
                Treatment::Keep,
            ),
            (Component::ApiServer, "--secure-port=443", Treatment::Reject),
            (Component::Scheduler, "--bind-address=0.0.0.0", Treatment::Keep),
            (Component::Etcd, "--data-dir=/var/lib/etcd", Treatment::Replace),
            (Component::Etcd, "--wal-dir=/wal", Treatment::Replace),
        ] {
            let pod = pod(component, &format!("{} {flags}", component.name())).unwrap();
            assert_eq!(pod.treatment(args::split(flags).0, "/pki"), expected, "{flags}");
        }
    }
}
