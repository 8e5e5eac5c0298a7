//! The nesting limit for decoding commands and responses.
//!
//! Commands come from peers and from the log. Without a limit, a few bytes per level could overflow the decoder's
//! stack.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, de::Error};

/// The maximum depth of nested transactions and caller wrappers. Client requests stay below it: protobuf messages nest
/// at most 100 deep, and a nested transaction takes two levels.
const LEVELS_MAX: usize = 64;

thread_local! {
    /// The current decoding depth on this thread, since serde passes no context.
    static LEVEL: Cell<usize> = const { Cell::new(0) };
}

/// A guard that decrements the depth when decoding ends.
struct Entered;

impl Drop for Entered {
    fn drop(&mut self) {
        LEVEL.set(LEVEL.get() - 1);
    }
}

/// Decodes one nested level.
pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    if LEVEL.get() >= LEVELS_MAX {
        return Err(D::Error::custom(format!("more than {LEVELS_MAX} levels of nesting")));
    }
    LEVEL.set(LEVEL.get() + 1);
    let _entered = Entered;
    T::deserialize(deserializer)
}

/// The level itself is not encoded.
pub(crate) fn serialize<S: serde::Serializer, T: serde::Serialize>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    value.serialize(serializer)
}
