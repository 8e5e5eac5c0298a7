//! `xebec restore --abandon`: gives up an interrupted restore, which is possible until it has moved the old store aside.

use std::fmt;

use crate::plan::{Plan, Refusal};

/// How far an interrupted restore has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The master is stopped, and has the store that it last ran with.
    NothingStaged,
    /// Nothing is staged, and the master runs or has a restored store. A restore that was interrupted has then replaced the old one.
    Over,
    /// The new store is built, and the old one is in place with its keys and configuration.
    Staged,
    /// The old store is no longer in place, or there was none.
    Replacing,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    DeleteStagedStore,
    StartMaster,
}

/// # Errors
/// There is no old store to return to.
pub fn plan(progress: Progress) -> Result<Plan<Step>, Refusal> {
    match progress {
        // An interrupted run of this command may have left the master stopped.
        Progress::NothingStaged => Ok(Plan::of([Step::StartMaster])),
        Progress::Over => Err(Refusal::new(
            "no restore waits to replace this master's store",
            "if one has replaced it, `xebec restore DIRECTORY` brings the old store back from replaced-TIME in the data directory",
        )),
        Progress::Staged => Ok(Plan::of([Step::DeleteStagedStore, Step::StartMaster])),
        Progress::Replacing => Err(Refusal::new(
            "this master's old store is no longer in place",
            "finish the restore, or if other masters serve, run `xebec member remove` there and join this one again",
        )),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::DeleteStagedStore => "delete the store that the interrupted restore has built",
            Self::StartMaster => "start the master with its old store",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_refused;

    #[test]
    fn the_staged_store_is_deleted_only_while_the_old_one_is_in_place() {
        assert_eq!(plan(Progress::Staged).unwrap().steps, [Step::DeleteStagedStore, Step::StartMaster]);
        assert_eq!(plan(Progress::NothingStaged).unwrap().steps, [Step::StartMaster]);
        assert_refused(plan(Progress::Replacing), "no longer in place");
        assert_refused(plan(Progress::Over), "replaced-TIME");
    }
}
