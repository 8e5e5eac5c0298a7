//! What the chaos runner needs beyond the released items. It may change in any release.

use std::time::Duration;

use crate::Disk;

/// Makes every sync take this much longer, without the variation of [`crate::Conditions::sync_delay`], so that a
/// measured limit has one value.
pub fn set_constant_sync_delay(disk: &Disk, delay: Duration) {
    disk.state.present.set_constant_sync_delay(delay);
}
