//! Reads the machine's CPUs and NUMA nodes from sysfs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use xebec_node_core::{
    cpu_set::CpuSet,
    huge_pages::PageSize,
    resource_managers::{NumaMask, NumaNode, Topology},
    resources::Amounts,
};

use crate::{kernel, machine};

const CPUS_DIR: &str = "devices/system/cpu";
const NODES_DIR: &str = "devices/system/node";

fn read(path: &Path) -> io::Result<String> {
    fs::read_to_string(path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// A file in the kernel's list format, which has IDs of CPUs or of nodes.
fn list(path: &Path) -> io::Result<CpuSet> {
    read(path)?.parse().map_err(io::Error::other)
}

/// The groups of the online CPUs, without NUMA nodes.
pub(crate) fn cpus(sysfs: &Path) -> io::Result<Topology> {
    let dir = sysfs.join(CPUS_DIR);
    let online = list(&dir.join("online"))?;
    let groups = |file: &str| -> io::Result<BTreeSet<CpuSet>> {
        online.iter().map(|id| list(&dir.join(format!("cpu{id}/{file}")))).collect()
    };

    Ok(Topology {
        cores: groups("topology/thread_siblings_list")?,
        sockets: groups("topology/core_siblings_list")?,
        // Not every processor has one.
        caches: groups("cache/index3/shared_cpu_list").unwrap_or_default(),
        nodes: BTreeMap::new(),
    })
}

/// The online NUMA nodes by ID. A kernel without NUMA support has all CPUs and memory on node 0.
pub(crate) fn numa_nodes(sysfs: &Path) -> io::Result<BTreeMap<u16, NumaNode>> {
    let dir = sysfs.join(NODES_DIR);
    if !dir.exists() {
        let cpus = list(&sysfs.join(CPUS_DIR).join("online"))?;
        let memory = memory(machine::memory_bytes(), &kernel::huge_pages());
        return Ok([(0, NumaNode { cpus, memory, distances: BTreeMap::new() })].into());
    }

    let online = list(&dir.join("online"))?;
    if let Some(id) = online.iter().find(|id| *id > NumaMask::ID_MAX) {
        return Err(io::Error::other(format!("NUMA node {id} has an ID above {}", NumaMask::ID_MAX)));
    }
    online.iter().map(|id| numa_node(&dir.join(format!("node{id}")), &online).map(|node| (id, node))).collect()
}

fn numa_node(dir: &Path, online: &CpuSet) -> io::Result<NumaNode> {
    let meminfo = read(&dir.join("meminfo"))?;
    let total = meminfo.split_whitespace().skip_while(|word| *word != "MemTotal:").nth(1);
    let kibibytes: i64 = total.unwrap_or_default().parse().map_err(io::Error::other)?;

    // The file has one number for each online node.
    let distances = read(&dir.join("distance"))?;
    let distances = distances.split_whitespace().map_while(|word| word.parse::<u32>().ok());

    Ok(NumaNode {
        cpus: list(&dir.join("cpulist"))?,
        memory: memory(kibibytes << 10, &kernel::huge_pages_in(&dir.join("hugepages"))),
        distances: online.iter().zip(distances).collect(),
    })
}

fn memory(total_bytes: i64, huge_pages: &BTreeMap<PageSize, i64>) -> Amounts {
    let mut amounts: Amounts = huge_pages.iter().map(|(size, bytes)| (size.resource(), *bytes)).collect();
    amounts.insert("memory".to_owned(), total_bytes - huge_pages.values().sum::<i64>());
    amounts
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A sysfs with the nodes 0 and 2, each with 4 GiB and one core of two threads. Half of node 2 is huge pages.
    pub(crate) fn two_nodes() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join("devices/system").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };

        write("cpu/online", "0-3");
        for (cpu, siblings) in ["0-1", "0-1", "2-3", "2-3"].into_iter().enumerate() {
            write(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"), siblings);
            write(&format!("cpu/cpu{cpu}/topology/core_siblings_list"), "0-3");
        }

        write("node/online", "0,2");
        for (id, cpus, distances) in [(0, "0-1", "10 21"), (2, "2-3", "21 10")] {
            write(&format!("node/node{id}/cpulist"), cpus);
            write(&format!("node/node{id}/distance"), distances);
            write(&format!("node/node{id}/meminfo"), &format!("Node {id} MemTotal:  4194304 kB"));
        }
        write("node/node2/hugepages/hugepages-1048576kB/nr_hugepages", "2");
        dir
    }

    #[test]
    fn nodes_are_read_with_their_huge_pages_and_with_distances_by_id() {
        let sysfs = two_nodes();

        let found = cpus(sysfs.path()).unwrap();
        assert_eq!([found.cores.len(), found.sockets.len(), found.caches.len()], [2, 1, 0]);

        let expected = NumaNode {
            cpus: "2-3".parse().unwrap(),
            memory: [("memory".to_owned(), 2 << 30), ("hugepages-1Gi".to_owned(), 2 << 30)].into(),
            distances: [(0, 21), (2, 10)].into(),
        };
        assert_eq!(numa_nodes(sysfs.path()).unwrap()[&2], expected);
    }

    #[test]
    fn a_kernel_without_numa_has_one_node() {
        let sysfs = two_nodes();
        fs::remove_dir_all(sysfs.path().join(NODES_DIR)).unwrap();

        let nodes = numa_nodes(sysfs.path()).unwrap();
        assert_eq!((nodes.len(), nodes[&0].cpus.len()), (1, 4));
    }
}
