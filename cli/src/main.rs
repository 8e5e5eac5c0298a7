//! `xebec`: every component of the cluster in one binary.

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod memcmp;

use tikv_jemalloc_ctl::{epoch, stats};
use xebec_metrics::allocator;

/// jemalloc, for RocksDB too: glibc's allocator took a fifth of the store's CPU time under load, and kept freed memory (ADR
/// 0011).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options: a background thread returns unused memory after 200 ms instead of 10 s, two cores share an arena, and
/// thread caches hold only allocations up to 4 KiB.
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 93] =
    b"dirty_decay_ms:200,muzzy_decay_ms:0,background_thread:true,narenas_ratio:0.5,tcache_max:4096\0";

/// Failpoints are in no optimised binary. A development build shares its crates with the tests, and never enables one.
const _: () =
    assert!(cfg!(debug_assertions) || !xebec_failpoints::ARE_COMPILED_IN, "built with the feature failpoints");

fn main() {
    allocator::set_source(allocator_statistics);
    xebec_cli::main();
}

fn allocator_statistics() -> Option<allocator::Statistics> {
    // jemalloc reports the statistics of its last epoch.
    epoch::advance().ok()?;

    Some(allocator::Statistics {
        allocated: stats::allocated::read().ok()?,
        active: stats::active::read().ok()?,
        metadata: stats::metadata::read().ok()?,
        resident: stats::resident::read().ok()?,
    })
}
