//! What releases up to 0.4.0 exported as `xebec-chaos-core`. The code is in `chaos/core/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

#[cfg(test)]
#[allow(dead_code, reason = "the live crate uses the rest")]
#[path = "../../../chaos/core/src/made.rs"]
mod made;
mod wrappers;

pub mod checks {
    pub use crate::wrappers::{check_all, recovery};

    pub mod bank {
        pub use live::checks::bank::check;
    }

    pub mod counter {
        pub use live::checks::counter::check;
    }

    pub mod fenced {
        pub use live::checks::fenced::{elections, locks};
    }

    pub mod lease {
        pub use live::checks::lease::{LATE_MAX, check};
    }

    pub mod panics {
        pub use live::checks::panics::{CHILD_EXITED, check};
    }

    pub mod plane {
        pub use live::checks::plane::{
            QUORUM_LOST, claims, eviction_rate, healthy_nodes, limits, lives, loops, objects, path, pods,
        };
    }

    pub mod revisions {
        pub use live::checks::revisions::check;
    }

    pub mod set {
        pub use live::checks::set::check;
    }

    pub mod watch {
        pub use live::checks::watch::check;
    }
}

pub mod cycles {
    pub use live::cycles::check;
}

pub mod history {
    pub use live::history::{
        Action, Answer, Event, FORMAT_VERSION, Facts, Fault, FaultPhase, Header, History, KeyEvent, Leadership,
        Measure, MicroOperation, Operation, Outcome, Output, PreviousValue, ReadError, Standstill, WatchMessage,
        WatchStep, Writer, read,
    };
}

pub mod linear {
    pub use live::linear::{Limits, check};
}

pub mod live {
    pub use live::live::Live;
}

pub mod report {
    pub use crate::wrappers::render;
    pub use live::report::{Distribution, FaultGap, Figures, Results, Spread, spreads, summary};
}

pub mod verdict {
    pub use live::verdict::{Bar, Judgement, Timeline, VIOLATIONS_MAX, Verdict, Violation};
}
