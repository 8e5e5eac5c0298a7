//! Usage figures from the kernel. What cannot be read is zero or empty.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Seek as _, SeekFrom},
    os::unix::fs::{FileTypeExt as _, MetadataExt},
    path::Path,
};

/// Most files of /proc and /sys fit in this.
const PAGE_BYTES: usize = 4096;

/// Allocated disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskUsage {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

/// The size and usage of a file system.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSystem {
    pub(crate) id: u64,
    pub(crate) capacity: DiskUsage,
    pub(crate) used: DiskUsage,
    /// Without the blocks that are reserved for root.
    pub(crate) available: DiskUsage,
}

impl FileSystem {
    /// Of a block device, only the capacity is known.
    pub(crate) fn of(path: &Path) -> Self {
        let Ok(stat) = nix::sys::statvfs::statvfs(path) else { return Self::default() };
        let Ok(metadata) = fs::metadata(path) else { return Self::default() };

        if metadata.file_type().is_block_device() {
            let bytes = File::open(path).and_then(|mut device| device.seek(SeekFrom::End(0))).unwrap_or(0);
            return Self { id: metadata.rdev(), capacity: DiskUsage { bytes, inodes: 0 }, ..Self::default() };
        }

        let usage = |blocks: u64, inodes: u64| DiskUsage { bytes: blocks * stat.fragment_size(), inodes };
        Self {
            id: metadata.dev(),
            capacity: usage(stat.blocks(), stat.files()),
            used: usage(
                stat.blocks().saturating_sub(stat.blocks_free()),
                stat.files().saturating_sub(stat.files_free()),
            ),
            available: usage(stat.blocks_available(), stat.files_free()),
        }
    }
}

/// A network interface's counters: bytes, packets, errors and dropped packets in each direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) received: [u64; 4],
    pub(crate) transmitted: [u64; 4],
}

/// The interfaces in the network namespace of a process, without loopback and the host's ends of pods' links.
pub(crate) fn interfaces(pid: &str) -> Vec<Interface> {
    parse_interfaces(&read(format!("/proc/{pid}/net/dev")).unwrap_or_default())
}

fn parse_interfaces(text: &str) -> Vec<Interface> {
    let interface = |line: &str| {
        let (name, counters) = line.trim_start().split_once(':')?;
        let counters: Vec<u64> = counters.split_whitespace().map_while(|counter| counter.parse().ok()).collect();
        let received = *counters.first_chunk()?;
        let transmitted = *counters.get(8..)?.first_chunk()?;
        (name != "lo" && !name.starts_with("veth")).then(|| Interface { name: name.to_owned(), received, transmitted })
    };
    text.lines().filter_map(interface).collect()
}

/// Reads a file of /proc or /sys. A scrape reads thousands, and most of its time is their system calls. `fs::read_to_string` would
/// add one for the file's size, which these do not have, and begin with reads of a few bytes.
pub(super) fn read(path: impl AsRef<Path>) -> Option<String> {
    let mut text = String::with_capacity(PAGE_BYTES);
    File::open(path).ok()?.take(u64::MAX).read_to_string(&mut text).ok()?;
    Some(text)
}

/// The first number in a file, in one read.
pub(crate) fn number(path: &Path) -> Option<u64> {
    let mut start = [0; 64];
    let length = File::open(path).ok()?.read(&mut start).ok()?;
    str::from_utf8(&start[..length]).ok()?.split_whitespace().next()?.parse().ok()
}

/// A cgroup file with one `key number` on each line.
pub(crate) fn key_values(path: &Path) -> BTreeMap<String, u64> {
    let entry = |line: &str| line.split_once(' ').and_then(|(key, value)| Some((key.to_owned(), value.parse().ok()?)));
    read(path).unwrap_or_default().lines().filter_map(entry).collect()
}

/// A cgroup's I/O by device number: bytes read, bytes written, reads and writes. On cgroup v2 or v1.
pub(crate) fn disk_io(cgroup: &Path) -> BTreeMap<String, [u64; 4]> {
    let mut devices = BTreeMap::<String, [u64; 4]>::new();
    for (file, keys, first) in [
        ("io.stat", &["rbytes", "wbytes", "rios", "wios"][..], 0),
        ("blkio.throttle.io_service_bytes", &["Read", "Write"], 0),
        ("blkio.throttle.io_serviced", &["Read", "Write"], 2),
    ] {
        for line in read(cgroup.join(file)).unwrap_or_default().lines() {
            let words: Vec<&str> = line.split([' ', '=']).collect();
            for pair in words.windows(2) {
                if let Some(index) = keys.iter().position(|key| *key == pair[0]) {
                    devices.entry(words[0].to_owned()).or_default()[first + index] = pair[1].parse().unwrap_or(0);
                }
            }
        }
    }
    devices
}

/// The path of the block device with a number such as `8:0`.
pub(crate) fn device_path(number: &str) -> String {
    let link = fs::read_link(Path::new("/sys/dev/block").join(number)).unwrap_or_default();
    link.file_name().map_or_else(|| number.to_owned(), |name| format!("/dev/{}", name.display()))
}

/// A cgroup's memory without the page cache that the kernel would drop first, on cgroup v2 or v1.
pub(crate) fn working_set_bytes(cgroup: &Path) -> Option<u64> {
    let usage = number(&cgroup.join("memory.current")).or_else(|| number(&cgroup.join("memory.usage_in_bytes")))?;
    let stat = key_values(&cgroup.join("memory.stat"));
    Some(usage.saturating_sub(*stat.get("total_inactive_file").or(stat.get("inactive_file"))?))
}

/// On cgroup v2 or v1.
pub(crate) fn swap_bytes(cgroup: &Path) -> u64 {
    let of_v1 = || key_values(&cgroup.join("memory.stat")).remove("total_swap");
    number(&cgroup.join("memory.swap.current")).or_else(of_v1).unwrap_or(0)
}

/// On cgroup v2 or v1.
pub(crate) fn oom_kills(cgroup: &Path) -> u64 {
    let count = |file| key_values(&cgroup.join(file)).remove("oom_kill");
    count("memory.events").or_else(|| count("memory.oom_control")).unwrap_or(0)
}

pub(crate) fn processes_in(cgroup: &Path) -> u64 {
    read(cgroup.join("cgroup.procs")).map_or(0, |pids| pids.lines().count() as u64)
}

/// The number of processes and threads on the machine.
pub(crate) fn processes() -> u64 {
    let text = read("/proc/loadavg").unwrap_or_default();
    text.split_once('/').and_then(|(_, rest)| rest.split(' ').next()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_io_is_read_in_both_cgroup_versions() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("io.stat"), "8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=9\n").unwrap();
        fs::write(dir.path().join("blkio.throttle.io_serviced"), "8:16 Read 5\n8:16 Write 6\nTotal 11\n").unwrap();
        assert_eq!(disk_io(dir.path()), [("8:0".into(), [1, 2, 3, 4]), ("8:16".into(), [0, 0, 5, 6])].into());
    }

    #[test]
    fn swap_and_oom_kills_are_read_in_both_cgroup_versions() {
        for files in [
            [("memory.swap.current", "4096\n"), ("memory.events", "oom 5\noom_kill 2\n")],
            [("memory.stat", "swap 1\ntotal_swap 4096\n"), ("memory.oom_control", "under_oom 0\noom_kill 2\n")],
        ] {
            let dir = tempfile::tempdir().unwrap();
            for (name, content) in files {
                fs::write(dir.path().join(name), content).unwrap();
            }
            assert_eq!((swap_bytes(dir.path()), oom_kills(dir.path())), (4096, 2));
        }
    }

    #[test]
    fn interfaces_are_read_without_loopback() {
        let text = "Inter-| Receive\n face |bytes packets\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  eth0:900 9 1 2 0 0 0 0 500 5 3 4 0 0 0 0\n";
        let expected = Interface { name: "eth0".into(), received: [900, 9, 1, 2], transmitted: [500, 5, 3, 4] };
        assert_eq!(parse_interfaces(text), [expected]);
    }
}
