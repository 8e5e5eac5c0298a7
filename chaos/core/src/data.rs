//! The history of a run with data, and its checker (`docs/testing/chaos-data.md`).
//!
//! A database writes numbered rows to its volume, and reports each one. At every start it reports what it finds. The run adds what
//! it did to the nodes' disks, and its CSI driver what became of each disk. All append to one file, which gives their order.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// One line of the history. A database's ID is never used again, and is also the handle of its CSI disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event {
    /// A fault begins.
    Fault { name: String },
    /// A new database with a local volume on this node.
    CreatedOnNode { database: String, node: String },
    /// A container is about to read its volume.
    Starting { database: String, pod: String },
    /// It has found the rows from 1 to `rows`. `foreign` is a file that is not its own, or empty.
    Found { database: String, pod: String, rows: u64, foreign: String },
    /// The row is on the volume.
    Wrote { database: String, pod: String, row: u64 },
    /// A node's data directory is about to be copied.
    ImageTaken { node: String },
    /// The last copy has replaced it.
    ImageRestored { node: String },
    /// It is gone.
    DiskLost { node: String },
    /// The node's containers and mounts are gone.
    PoweredOff { node: String },
    /// The nodes for which a disk now has a VolumeAttachment.
    Attachments { disk: String, nodes: Vec<String> },
    /// The driver has taken a disk from a node.
    Detached { disk: String, node: String },
    /// The driver has published a disk at a path.
    Mounted { disk: String, node: String, path: String },
    /// The driver has unpublished it.
    Unmounted { path: String },
}

/// What must never happen to data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("the pod {pod} of {database} started on an empty directory")]
    Empty { database: String, pod: String },
    #[error("the pod {pod} of {database} started on a foreign directory, which has {file}")]
    Foreign { database: String, pod: String, file: String },
    #[error("the pod {pod} of {database} found {found} of {written} rows")]
    LostRows { database: String, pod: String, found: u64, written: u64 },
    #[error("the disk {disk} is on two nodes: {}", nodes.join(" and "))]
    TwoNodes { disk: String, nodes: Vec<String> },
    #[error("the disk {disk} was detached from {node}, where it is mounted")]
    DetachedWhileMounted { disk: String, node: String },
}

/// What a run has checked so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub rows: u64,
    /// Starts of databases that had written before.
    pub restarts: u64,
    pub detachments: u64,
}

#[derive(Clone, Debug, Default)]
struct Database {
    /// The node of its local volume.
    node: Option<String>,
    has_written: bool,
    /// The rows that its volume must have; `None` if the run has destroyed that.
    rows: Option<u64>,
}

#[derive(Clone, Debug)]
struct Mount {
    disk: String,
    node: String,
}

/// Checks a history, event by event.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    databases: BTreeMap<String, Database>,
    /// By pod, its database before it read the volume. A predecessor on the same node may go on writing meanwhile.
    starting: BTreeMap<String, Database>,
    /// By node, the rows of each database in its last image.
    images: BTreeMap<String, BTreeMap<String, Option<u64>>>,
    /// By path.
    mounts: BTreeMap<String, Mount>,
    rows_by_pod: BTreeMap<String, u64>,
    counts: Counts,
}

impl Checker {
    /// Takes the history's next event.
    ///
    /// # Errors
    /// The event shows a violation.
    pub fn apply(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Fault { .. } => {}
            Event::CreatedOnNode { database, node } => {
                self.databases.insert(database, Database { node: Some(node), ..Database::default() });
            }
            Event::Starting { database, pod } => {
                self.starting.insert(pod, self.databases.get(&database).cloned().unwrap_or_default());
            }
            Event::Found { database, pod, rows, foreign } => return self.check_start(database, pod, rows, foreign),
            Event::Wrote { database, pod, row } => {
                let database = self.databases.entry(database).or_default();
                database.has_written = true;
                database.rows = database.rows.max(Some(row));
                *self.rows_by_pod.entry(pod).or_default() += 1;
                self.counts.rows += 1;
            }
            Event::ImageTaken { node } => {
                let image = self.databases.iter().map(|(id, database)| (id.clone(), database.rows)).collect();
                self.images.insert(node, image);
            }
            Event::ImageRestored { node } => {
                let image = self.images.get(&node).cloned().unwrap_or_default();
                self.replace_disk(&node, &image);
            }
            Event::DiskLost { node } => self.replace_disk(&node, &BTreeMap::new()),
            Event::PoweredOff { node } => self.mounts.retain(|_, mount| mount.node != node),
            Event::Attachments { disk, nodes } => return require_one_node(disk, nodes),
            Event::Detached { disk, node } => {
                self.counts.detachments += 1;
                if self.nodes_of(&disk).contains(&node) {
                    return Err(Violation::DetachedWhileMounted { disk, node });
                }
            }
            Event::Mounted { disk, node, path } => {
                self.mounts.insert(path, Mount { disk: disk.clone(), node });
                let nodes = self.nodes_of(&disk);
                return require_one_node(disk, nodes);
            }
            Event::Unmounted { path } => {
                self.mounts.remove(&path);
            }
        }
        Ok(())
    }

    /// Whether the run has destroyed a database's rows, so that its pods must wait.
    pub fn is_lost(&self, database: &str) -> bool {
        self.databases.get(database).is_some_and(|database| database.has_written && database.rows.is_none())
    }

    /// The rows that the pods of this name have written.
    pub fn rows_by(&self, pod: &str) -> u64 {
        self.rows_by_pod.get(pod).copied().unwrap_or_default()
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    fn check_start(&mut self, database: String, pod: String, found: u64, foreign: String) -> Result<(), Violation> {
        let before = self.starting.remove(&pod).unwrap_or_default();
        if !foreign.is_empty() {
            return Err(Violation::Foreign { database, pod, file: foreign });
        }
        if !before.has_written {
            return Ok(());
        }

        self.counts.restarts += 1;
        match before.rows {
            _ if found == 0 => Err(Violation::Empty { database, pod }),
            Some(written) if found < written => Err(Violation::LostRows { database, pod, found, written }),
            _ => Ok(()),
        }
    }

    fn replace_disk(&mut self, node: &str, image: &BTreeMap<String, Option<u64>>) {
        for (id, database) in &mut self.databases {
            if database.node.as_deref() == Some(node) {
                database.rows = image.get(id).copied().flatten();
            }
        }
    }

    fn nodes_of(&self, disk: &str) -> Vec<String> {
        let mounts = self.mounts.values().filter(|mount| mount.disk == disk);
        mounts.map(|mount| mount.node.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

fn require_one_node(disk: String, nodes: Vec<String>) -> Result<(), Violation> {
    if nodes.len() > 1 { Err(Violation::TwoNodes { disk, nodes }) } else { Ok(()) }
}
