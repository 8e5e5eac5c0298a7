//! When a process that is watched from outside counts as dead.
//!
//! When a process dies, its kernel ends its connections and rejects new ones, both within the time that a packet takes. A machine
//! that vanished, a cut network or a process that only hangs show something else, and tell nothing here.

use std::time::Duration;

/// A connection that lasted shorter is not replaced at once: whoever hangs up on everybody must not be asked without a pause.
const BRIEF: Duration = Duration::from_millis(500);
/// Pause after a connection that was brief.
const BRIEF_PAUSE: Duration = Duration::from_millis(50);
/// Pause after an attempt that told nothing.
const BLIND_PAUSE: Duration = Duration::from_secs(2);

/// What an attempt at holding a connection showed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// It was accepted, and ended after so long.
    Ended {
        /// From the acceptance to the end.
        after: Duration,
    },
    /// Nobody listens there.
    Refused,
    /// No answer, or no way there.
    Unreachable,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Connect again after a pause.
    Connect {
        /// The pause.
        after: Duration,
    },
    /// The process is dead.
    Dead,
}

/// The memory of one vigil.
#[derive(Debug, Default)]
pub struct FailureDetector {
    was_accepted: bool,
}

impl FailureDetector {
    /// Judges a sign.
    ///
    /// A rejection counts only of one that accepted before. An address that never answers here, behind a firewall or
    /// mistaken, must not cost its owner one leadership after the other.
    pub fn step(&mut self, probe: ProbeResult) -> Step {
        match probe {
            ProbeResult::Ended { after } => {
                self.was_accepted = true;
                Step::Connect { after: if after < BRIEF { BRIEF_PAUSE } else { Duration::ZERO } }
            }
            ProbeResult::Refused if self.was_accepted => Step::Dead,
            ProbeResult::Refused | ProbeResult::Unreachable => Step::Connect { after: BLIND_PAUSE },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: ProbeResult = ProbeResult::Ended { after: Duration::from_secs(10) };
    const SHORT: ProbeResult = ProbeResult::Ended { after: Duration::from_millis(3) };

    fn last(signs: &[ProbeResult]) -> Step {
        let mut failure_detector = FailureDetector::default();
        signs.iter().map(|probe| failure_detector.step(*probe)).last().expect("a sign")
    }

    #[test]
    fn only_who_accepted_before_and_refuses_now_is_dead() {
        let again = |after| Step::Connect { after };
        for (signs, expected) in [
            (&[LONG][..], again(Duration::ZERO)),
            (&[LONG, ProbeResult::Refused], Step::Dead),
            (&[SHORT, ProbeResult::Refused], Step::Dead),
            (&[SHORT], again(BRIEF_PAUSE)),
            (&[ProbeResult::Refused], again(BLIND_PAUSE)),
            (&[ProbeResult::Refused, ProbeResult::Refused], again(BLIND_PAUSE)),
            (&[LONG, ProbeResult::Unreachable], again(BLIND_PAUSE)),
            (&[LONG, ProbeResult::Unreachable, ProbeResult::Refused], Step::Dead),
        ] {
            assert_eq!(last(signs), expected, "{signs:?}");
        }
    }
}
