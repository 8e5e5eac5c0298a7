//! Deprecated: this crate was renamed to `xebec-store-write-coalescing`.

#![forbid(unsafe_code)]

use xebec_store_write_coalescing::CoalescingStream;

/// Former name of [`CoalescingStream`].
#[deprecated(note = "renamed to `CoalescingStream`")]
pub type Gathering<S> = CoalescingStream<S>;
