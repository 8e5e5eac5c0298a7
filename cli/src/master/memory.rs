//! Which child dies first when memory runs out, and the memory limit of the control loops.

use std::fs;

use anyhow::Result;

use super::child::Child;

const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
const OOM_SCORE_MAX: i32 = 1000;

/// Raises this process's OOM score above the inherited one, which needs no privileges.
pub(super) fn set_oom_score(child: Child) {
    let raise = match child {
        Child::Store => return,
        Child::Apiserver => OOM_SCORE_MAX / 2,
        Child::ControlLoops => OOM_SCORE_MAX,
    };

    let set = || {
        let inherited: i32 = fs::read_to_string(OOM_SCORE_FILE)?.trim().parse()?;
        anyhow::Ok(fs::write(OOM_SCORE_FILE, (inherited + raise).min(OOM_SCORE_MAX).to_string())?)
    };
    if let Err(error) = set() {
        tracing::warn!(child = child.name(), %error, "failed to set the OOM score");
    }
}

/// Half of the machine's memory, or of the smallest limit among this process's cgroups.
pub(super) fn default_limit_bytes() -> Result<u64> {
    Ok(xebec_machine::memory::limit_bytes()? / 2)
}
