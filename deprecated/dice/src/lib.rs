//! Deprecated: this crate was renamed to `xebec-store-rng`.

#![forbid(unsafe_code)]

use xebec_store_rng::SeededRng;

/// Former name of [`SeededRng`].
#[deprecated(note = "renamed to `SeededRng`")]
pub type Dice = SeededRng;
