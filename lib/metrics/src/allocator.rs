//! The memory allocator's metrics. They tell live data from fragmentation, and from freed pages that the kernel has not got back yet.

use std::sync::OnceLock;

static SOURCE: OnceLock<fn() -> Option<Statistics>> = OnceLock::new();

/// jemalloc's `stats.*`, in bytes.
pub struct Statistics {
    /// Of the program's allocations.
    pub allocated: usize,
    /// Of the pages that hold them.
    pub active: usize,
    /// Of the allocator's own data.
    pub metadata: usize,
    /// Of both, and of freed pages that are kept for reuse.
    pub resident: usize,
}

/// Names the function that reads the statistics, since only a program knows its allocator. The first call counts.
pub fn set_source(read: fn() -> Option<Statistics>) {
    SOURCE.get_or_init(|| read);
}

/// The name, help text and value of each metric; none without a source.
pub(crate) fn samples() -> Vec<(&'static str, &'static str, f64)> {
    let Some(statistics) = SOURCE.get().and_then(|read| read()) else { return Vec::new() };

    let all = [
        ("jemalloc_allocated_bytes", "Bytes that the process has allocated.", statistics.allocated),
        ("jemalloc_active_bytes", "Bytes of the pages that hold allocations.", statistics.active),
        ("jemalloc_metadata_bytes", "Bytes of the allocator's own data.", statistics.metadata),
        (
            "jemalloc_resident_bytes",
            "Bytes of active pages, metadata, and freed pages that are kept.",
            statistics.resident,
        ),
    ];
    all.map(|(name, help, bytes)| (name, help, bytes as f64)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_statistic_is_a_gauge_of_the_process() {
        set_source(|| Some(Statistics { allocated: 1, active: 2, metadata: 3, resident: 4 }));

        let text = crate::encode(&[]);
        for (name, value) in [("allocated", 1), ("active", 2), ("metadata", 3), ("resident", 4)] {
            let expected = format!("# TYPE jemalloc_{name}_bytes gauge\njemalloc_{name}_bytes {value}\n");
            assert!(text.contains(&expected), "{text}");
        }
    }
}
