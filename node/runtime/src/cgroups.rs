//! Creates, limits and removes the cgroups of pods, on cgroup v1 and v2, directly or through systemd.

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::Mutex;
use xebec_api::typed::enums::QosClass;
use xebec_node_core::{
    cgroup::{Config, Driver, Limits, Name, Policy, QOS_CLASSES, Version},
    huge_pages::{self, PageSize},
    memory_qos::{MemoryControls, Parents, Protection},
    pod,
};

use crate::{slices::Slices, stats::host::number};

/// How a node's cgroups are managed.
#[derive(Clone, Debug)]
pub struct CgroupOptions {
    /// Where the hierarchies are mounted.
    pub mount: PathBuf,
    /// The cgroup of all pods under the systemd driver, if it differs from the kubelet's `cgroup_root`.
    pub systemd_root: Option<String>,
    /// The driver for a runtime that does not report its own.
    pub driver: Option<Driver>,
    /// The limits of all pods together.
    pub all_pods: Limits,
    /// The limit of processes in one pod.
    pub pod_pids: Option<i64>,
    /// The `systemctl` program. Under that plain name, it runs only on a machine without a system bus.
    pub systemctl: PathBuf,
}

/// A pod's cgroup and its settings.
pub(crate) struct PodCgroup<'a> {
    pub(crate) uid: &'a str,
    pub(crate) qos_class: &'a str,
    pub(crate) limits: Limits,
    pub(crate) memory: MemoryControls,
}

pub(crate) struct Cgroups {
    pub(crate) options: CgroupOptions,
    pub(crate) policy: Policy,
    pub(crate) driver: Driver,
    version: Version,
    root: Name,
    slices: Slices,
    /// What has been written, so that nothing is written twice.
    applied: Mutex<HashMap<Name, Config>>,
    /// CPU shares of the Burstable pods by UID; their sum is the weight of the class.
    burstable: parking_lot::Mutex<HashMap<String, i64>>,
    /// Protected memory by pod UID, which the cgroups above a pod must have too.
    protected: parking_lot::Mutex<HashMap<String, Protection>>,
    /// The UIDs of the pods whose cgroup could not be removed.
    unremoved: parking_lot::Mutex<BTreeSet<String>>,
}

/// Each runtime and driver names a container's cgroup differently, but always with its ID. So does CRI-O its monitor's.
pub(crate) fn is_of_container(cgroup_name: &str, id: &str) -> bool {
    cgroup_name.contains(id) && !cgroup_name.contains("conmon")
}

impl Cgroups {
    pub(crate) fn new(options: CgroupOptions, driver: Driver, root: &str, policy: Policy) -> Self {
        let version = crate::kernel::cgroup_version(&options.mount);
        let root = match &options.systemd_root {
            Some(systemd_root) if driver == Driver::Systemd => Name::root(systemd_root),
            _ => Name::root(root),
        };

        tracing::info!(?driver, ?version, root = root.path(driver), "cgroup driver selected");
        Self {
            slices: Slices { systemctl: options.systemctl.clone(), version },
            options,
            policy,
            driver,
            version,
            root,
            applied: Mutex::default(),
            burstable: Default::default(),
            protected: Default::default(),
            unremoved: Default::default(),
        }
    }

    /// The `cgroup_parent` of a pod's sandbox.
    pub(crate) fn parent(&self, qos_class: &str, uid: &str) -> String {
        self.root.pod(qos_class, uid).path(self.driver)
    }

    /// A pod's cgroup in the hierarchy of a controller.
    pub(crate) fn pod_dir(&self, controller: &str, pod: &Pod) -> PathBuf {
        self.dir(&self.hierarchy(controller), &self.root.pod(pod::qos_class(pod), pod::uid(pod)))
    }

    /// The cgroup of all pods.
    pub(crate) fn root_path(&self) -> String {
        self.root.path(self.driver)
    }

    /// The cgroup of all pods in the hierarchy of a controller.
    pub(crate) fn root_dir(&self, controller: &str) -> PathBuf {
        self.dir(&self.hierarchy(controller), &self.root)
    }

    /// Limits a pod's huge pages of these sizes, to none unless it asks for some. By default containerd ignores a container's
    /// limit, and systemd has no property for it.
    pub(crate) fn limit_huge_pages(&self, pod: &Pod, sizes: &[PageSize]) -> io::Result<()> {
        let listed = || fs::read_to_string(self.options.mount.join("cgroup.controllers")).unwrap_or_default();
        let (has_controller, suffix) = match self.version {
            Version::V1 => (self.hierarchy("hugetlb").exists(), "limit_in_bytes"),
            Version::V2 => (listed().contains("hugetlb"), "max"),
        };
        if sizes.is_empty() || !has_controller {
            return Ok(());
        }

        let dir = self.pod_dir("hugetlb", pod);
        self.create(&dir, "hugetlb")?;
        let limits = huge_pages::pod_limits(pod);
        for size in sizes {
            let bytes = limits.get(size).unwrap_or(&0).to_string();
            fs::write(dir.join(format!("hugetlb.{}.{suffix}", size.cgroup_name())), &bytes)?;

            // Since Linux 5.7. With it `mmap` fails, where the other limit alone kills the process at its first access.
            let reservations = dir.join(format!("hugetlb.{}.rsvd.{suffix}", size.cgroup_name()));
            if reservations.exists() {
                fs::write(reservations, bytes)?;
            }
        }
        Ok(())
    }

    /// Creates a pod's cgroup and those above it, and writes the settings that changed.
    pub(crate) async fn apply(&self, pod: PodCgroup<'_>) -> io::Result<()> {
        let _timer = crate::metrics::CGROUP_MANAGER.start(&[("operation_type", "update")]);
        if let Some(protection) = pod.memory.protection {
            self.protected.lock().insert(pod.uid.to_owned(), protection);
        }
        self.limit_root().await?;

        match QosClass::parse(pod.qos_class) {
            Some(QosClass::BestEffort) => {
                self.set(self.root.class(pod.qos_class), Limits::weighted(0), MemoryControls::default()).await?;
            }
            Some(QosClass::Burstable) => {
                self.burstable.lock().insert(pod.uid.to_owned(), pod.limits.cpu_shares);
                self.weigh_burstable().await?;
            }
            _ => {}
        }
        self.set(self.root.pod(pod.qos_class, pod.uid), pod.limits, pod.memory).await
    }

    fn parents(&self) -> Parents {
        self.policy.memory_qos.of_parents(self.protected.lock().values().copied())
    }

    async fn limit_root(&self) -> io::Result<()> {
        self.set(self.root.clone(), self.options.all_pods, self.parents().root).await
    }

    async fn weigh_burstable(&self) -> io::Result<()> {
        let cpu_milli = self.burstable.lock().values().sum::<i64>().saturating_mul(1000) / 1024;
        self.set(self.root.class("Burstable"), Limits::weighted(cpu_milli), self.parents().burstable).await
    }

    async fn set(&self, name: Name, limits: Limits, memory: MemoryControls) -> io::Result<()> {
        let config = Config { limits, cpu_period: self.policy.cpu_period, memory };
        let mut applied = self.applied.lock().await;
        if applied.get(&name) == Some(&config) {
            return Ok(());
        }

        let leftovers = if applied.contains_key(&name) { MemoryControls::default() } else { self.leftovers(&name) };
        let written = Config { memory: memory.or(leftovers), ..config };
        match self.driver {
            Driver::Cgroupfs => self.write(&name, written)?,
            Driver::Systemd if applied.contains_key(&name) => self.slices.update(&name.slice(), written).await?,
            Driver::Systemd => self.slices.start(&name.slice(), written).await?,
        }

        applied.insert(name, config);
        Ok(())
    }

    /// What undoes the memory QoS that an earlier configuration has left in a cgroup.
    fn leftovers(&self, name: &Name) -> MemoryControls {
        let leftovers = self.leftovers_in(&self.dir(&self.hierarchy("memory"), name));
        // The agent never throttles a cgroup above the pods', so that is the operator's setting.
        let is_parent = QOS_CLASSES.iter().any(|class| self.root.class(class) == *name);
        if is_parent { leftovers.only_protection() } else { leftovers }
    }

    /// Likewise for the container with this ID, whose cgroup the runtime owns.
    pub(crate) fn container_leftovers(&self, pod: &Pod, id: &str) -> MemoryControls {
        let mut children = fs::read_dir(self.pod_dir("memory", pod)).into_iter().flatten().flatten();
        let own = children.find(|child| is_of_container(&child.file_name().to_string_lossy(), id));
        own.map(|own| self.leftovers_in(&own.path())).unwrap_or_default()
    }

    fn leftovers_in(&self, dir: &Path) -> MemoryControls {
        self.policy.memory_qos.leftovers(|file| fs::read_to_string(dir.join(file)).ok())
    }

    pub(crate) fn hierarchy(&self, controller: &str) -> PathBuf {
        match self.version {
            Version::V1 => self.options.mount.join(controller),
            Version::V2 => self.options.mount.clone(),
        }
    }

    fn dir(&self, hierarchy: &Path, name: &Name) -> PathBuf {
        hierarchy.join(name.path(self.driver).trim_start_matches('/'))
    }

    /// Cgroup v1 has the period and the quota in two files, and after each write their ratio must cover those of the children.
    /// So the quota is lifted while the period changes.
    fn write_v1_period(&self, name: &Name) -> io::Result<()> {
        let dir = self.dir(&self.hierarchy("cpu"), name);
        self.create(&dir, "cpu")?;

        let period = self.policy.cpu_period.micros().unsigned_abs();
        if number(&dir.join("cpu.cfs_period_us")) != Some(period) {
            fs::write(dir.join("cpu.cfs_quota_us"), "-1")?;
            fs::write(dir.join("cpu.cfs_period_us"), period.to_string())?;
        }
        Ok(())
    }

    fn write(&self, name: &Name, config: Config) -> io::Result<()> {
        if self.version == Version::V1 && config.limits.cpu_quota_micros.is_some() {
            self.write_v1_period(name)?;
        }

        for (file, value) in config.files(self.version) {
            let controller = file.split('.').next().unwrap_or_default();
            let dir = self.dir(&self.hierarchy(controller), name);
            let written = self.create(&dir, controller).and_then(|()| fs::write(dir.join(file), &value));

            // A kernel may lack a controller; that matters only where it has a limit to enforce.
            let is_unlimited = value == "-1" || value.starts_with("max");
            if let Err(error) = written
                && (!is_unlimited || dir.join(file).exists())
            {
                let message = format!("failed to write {value:?} to {}: {error}", dir.join(file).display());
                return Err(io::Error::new(error.kind(), message));
            }
        }
        Ok(())
    }

    /// On cgroup v2, a controller's files exist only if every ancestor has enabled it for its children.
    fn create(&self, dir: &Path, controller: &str) -> io::Result<()> {
        let hierarchy = self.hierarchy(controller);
        fs::metadata(&hierarchy)?;
        fs::create_dir_all(dir)?;
        if self.version == Version::V2 {
            let ancestors: Vec<&Path> = dir.ancestors().skip(1).take_while(|up| up.starts_with(&hierarchy)).collect();
            for ancestor in ancestors.into_iter().rev() {
                fs::write(ancestor.join("cgroup.subtree_control"), format!("+{controller}"))?;
            }
        }
        Ok(())
    }

    /// Removes a pod's cgroup. After a failure, the pod is among the [unremoved](Self::unremoved).
    pub(crate) async fn remove(&self, uid: &str) -> io::Result<()> {
        let _timer = crate::metrics::CGROUP_MANAGER.start(&[("operation_type", "destroy")]);
        let removed = self.remove_from_all_classes(uid).await;
        if removed.is_ok() {
            self.unremoved.lock().remove(uid);
        } else {
            self.unremoved.lock().insert(uid.to_owned());
        }
        removed
    }

    /// The UIDs of the pods whose cgroup is left.
    pub(crate) fn unremoved(&self) -> Vec<String> {
        self.unremoved.lock().iter().cloned().collect()
    }

    /// An orphaned pod's class is not known.
    async fn remove_from_all_classes(&self, uid: &str) -> io::Result<()> {
        // The runtime also creates the cgroup in the v1 hierarchies that the agent does not write to.
        let hierarchies = match self.version {
            Version::V1 => fs::read_dir(&self.options.mount)?.flatten().map(|entry| entry.path()).collect(),
            Version::V2 => vec![self.options.mount.clone()],
        };

        for name in QOS_CLASSES.map(|class| self.root.pod(class, uid)) {
            let dirs: Vec<PathBuf> = hierarchies.iter().map(|hierarchy| self.dir(hierarchy, &name)).collect();
            let was_applied = self.applied.lock().await.remove(&name).is_some();
            if self.driver == Driver::Systemd && (was_applied || dirs.iter().any(|dir| dir.exists())) {
                self.slices.stop(&name.slice()).await?;
            }
            dirs.iter().filter(|dir| dir.exists()).try_for_each(fs::remove_dir)?;
        }

        let was_protected = self.protected.lock().remove(uid).is_some();
        if was_protected {
            self.limit_root().await?;
        }

        let was_burstable = self.burstable.lock().remove(uid).is_some();
        if was_burstable { self.weigh_burstable().await } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use xebec_node_core::cgroup::CpuPeriod;

    use super::*;
    use crate::process;

    fn cgroups(dir: &Path, driver: Driver) -> Cgroups {
        fs::write(dir.join("cgroup.controllers"), "cpu memory pids hugetlb").unwrap();
        let options = CgroupOptions {
            mount: dir.to_owned(),
            systemd_root: Some("/kubepods".into()),
            driver: None,
            all_pods: Limits { memory_bytes: Some(1 << 30), ..Limits::weighted(2000) },
            pod_pids: None,
            systemctl: process::script(dir, "systemctl", r#"echo "$@" >> "$0.log""#),
        };
        Cgroups::new(options, driver, "/n", Policy::default())
    }

    fn burstable(uid: &str) -> PodCgroup<'_> {
        let limits = Limits { pids: Some(9), ..Limits::weighted(1000) };
        PodCgroup { uid, qos_class: "Burstable", limits, memory: MemoryControls::default() }
    }

    #[test]
    fn a_pod_has_only_the_huge_pages_that_it_asks_for() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = cgroups(dir.path(), Driver::Cgroupfs);
        let spec = serde_json::json!({"spec": {"containers": [{"resources": {"limits": {"hugepages-2Mi": "4Mi"}}}]}});
        let pod = serde_json::from_value(spec).unwrap();
        cgroups.limit_huge_pages(&pod, &[2 << 10, 1 << 20].map(PageSize::from_kibibytes)).unwrap();

        let read = |file| fs::read_to_string(cgroups.pod_dir("hugetlb", &pod).join(file)).unwrap();
        assert_eq!(
            ["hugetlb.2MB.max", "hugetlb.1GB.max", "../cgroup.subtree_control"].map(read),
            ["4194304", "0", "+hugetlb"]
        );
    }

    #[tokio::test]
    async fn on_v2_the_controllers_are_enabled_and_the_class_weighs_as_much_as_its_pods() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = cgroups(dir.path(), Driver::Cgroupfs);
        cgroups.apply(burstable("a")).await.unwrap();
        cgroups.apply(burstable("b")).await.unwrap();
        let read = |path: &str| fs::read_to_string(dir.path().join(path)).unwrap();
        assert_eq!(read("n/memory.max"), "1073741824");
        assert_eq!([read("n/burstable/cpu.weight"), read("n/burstable/poda/cpu.weight")], ["79", "39"]);
        assert_eq!([read("n/burstable/cgroup.subtree_control"), read("n/burstable/podb/pids.max")], ["+pids", "9"]);
    }

    #[tokio::test]
    async fn without_a_system_bus_a_slice_is_configured_once_and_stopped_with_its_pod() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = cgroups(dir.path(), Driver::Systemd);
        cgroups.apply(burstable("a-b")).await.unwrap();
        cgroups.apply(burstable("a-b")).await.unwrap();
        cgroups.remove("a-b").await.unwrap();
        let log = fs::read_to_string(dir.path().join("systemctl.log")).unwrap();
        let log = log.replace("kubepods-burstable-poda_b.slice", "POD");
        assert_eq!(
            log.lines().filter(|line| line.contains("POD")).collect::<Vec<_>>(),
            [
                "set-property --runtime POD CPUWeight=39 CPUQuota= MemoryMax=infinity TasksMax=9",
                "start POD",
                "stop POD"
            ]
        );
        assert!(log.starts_with("set-property --runtime kubepods.slice CPUWeight=79 CPUQuota= MemoryMax=1073741824"));
    }

    #[tokio::test]
    async fn a_cgroup_is_remembered_until_its_removal_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = cgroups(dir.path(), Driver::Cgroupfs);
        let container = dir.path().join("n/besteffort/poda/container");
        fs::create_dir_all(&container).unwrap();

        cgroups.remove("a").await.unwrap_err();
        assert_eq!(cgroups.unremoved(), ["a"]);

        fs::remove_dir(container).unwrap();
        cgroups.remove("a").await.unwrap();
        assert!(cgroups.unremoved().is_empty() && !dir.path().join("n/besteffort/poda").exists());
    }

    #[tokio::test]
    async fn on_v1_another_period_has_a_file_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        for controller in ["cpu", "memory", "pids"] {
            fs::create_dir(dir.path().join(controller)).unwrap();
        }
        let mut cgroups = cgroups(dir.path(), Driver::Cgroupfs);
        cgroups.version = Version::V1;
        cgroups.policy.cpu_period = CpuPeriod::new(std::time::Duration::from_millis(10)).unwrap();

        let limits = Limits { cpu_quota_micros: Some(5_000), ..Limits::weighted(500) };
        cgroups.apply(PodCgroup { limits, ..burstable("a") }).await.unwrap();

        let read = |file: &str| fs::read_to_string(dir.path().join("cpu/n/burstable/poda").join(file)).unwrap();
        assert_eq!(["cpu.cfs_quota_us", "cpu.cfs_period_us"].map(read), ["5000", "10000"]);
    }

    #[tokio::test]
    async fn the_cgroups_above_a_pod_have_its_protection_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mut cgroups = cgroups(dir.path(), Driver::Cgroupfs);
        cgroups.policy.memory_qos.protects_requests = true;
        let spec = serde_json::json!({"spec": {"containers": [{"resources": {"requests": {"memory": "8Ki"}}}]}});
        let memory = cgroups.policy.memory_qos.of_pod(&serde_json::from_value(spec).unwrap());
        let read = |path: &str| fs::read_to_string(dir.path().join(path)).unwrap();

        cgroups.apply(PodCgroup { memory, ..burstable("a") }).await.unwrap();
        assert_eq!(["n/memory.min", "n/burstable/memory.low", "n/burstable/poda/memory.low"].map(read), ["8192"; 3]);

        // Unlike a cgroup, a plain directory cannot be removed with its files.
        fs::remove_dir_all(dir.path().join("n/burstable/poda")).unwrap();
        cgroups.remove("a").await.unwrap();
        assert_eq!(["n/memory.min", "n/burstable/memory.low"].map(read), ["0"; 2]);
    }

    #[tokio::test]
    async fn memory_qos_that_is_turned_off_is_taken_out_of_a_pods_cgroup_and_those_above() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["n/memory.min", "n/burstable/memory.low", "n/burstable/poda/memory.high", "n/memory.high"];
        fs::create_dir_all(dir.path().join("n/burstable/poda")).unwrap();
        for file in files {
            fs::write(dir.path().join(file), "8192").unwrap();
        }

        cgroups(dir.path(), Driver::Cgroupfs).apply(burstable("a")).await.unwrap();

        assert_eq!(files.map(|file| fs::read_to_string(dir.path().join(file)).unwrap()), ["0", "0", "max", "8192"]);
    }
}
