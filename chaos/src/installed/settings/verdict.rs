//! What became of a value, and whether that agrees with its setting's class.

use std::fmt;

use xebec_installer_core::setting_classes::Class;

/// The beginning of a plan's first step, which restarts a master.
const FIRST_STEP: &str = "[1/";

/// How `xebec config apply` has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Applied,
    Refused,
    /// It failed after it had begun to restart masters.
    Stopped,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Holds(Ending),
    /// With a client's failure.
    Harmed(Ending, String),
    /// The clients are served, but the data file is wrong.
    Misclassed(Ending),
}

impl Ending {
    pub(super) fn of(is_success: bool, output: &str) -> Self {
        if is_success {
            Self::Applied
        } else if output.lines().any(|line| line.starts_with(FIRST_STEP)) {
            Self::Stopped
        } else {
            Self::Refused
        }
    }
}

/// `harm` is what clients see after the command. A value of the class `trial` may turn out harmless, or fail an earlier check.
pub(super) fn judge(class: Class, ending: Ending, harm: Option<String>) -> Verdict {
    match (harm, class, ending) {
        (Some(harm), ..) => Verdict::Harmed(ending, harm),
        (None, Class::Trial, _)
        | (None, Class::Harmless, Ending::Applied)
        | (None, Class::Refused, Ending::Refused) => Verdict::Holds(ending),
        (None, ..) => Verdict::Misclassed(ending),
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Holds(ending) | Self::Harmed(ending, _) | Self::Misclassed(ending)) = self;
        let ending = match ending {
            Ending::Applied => "applied",
            Ending::Refused => "refused",
            Ending::Stopped => "tried and stopped",
        };

        match self {
            Self::Holds(_) => write!(out, "{ending}; the clients are served"),
            Self::Harmed(_, harm) => write!(out, "VIOLATED: {ending}, and {harm}"),
            Self::Misclassed(_) => write!(out, "VIOLATED: {ending}, which its class rules out"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDINGS: [Ending; 3] = [Ending::Applied, Ending::Refused, Ending::Stopped];

    #[test]
    fn a_failure_is_a_refusal_only_before_the_first_step() {
        assert_eq!(Ending::of(false, "xebec: refused: no"), Ending::Refused);
        assert_eq!(Ending::of(false, "[1/3] try the change on m1\nxebec: refused by m1"), Ending::Stopped);
        assert_eq!(Ending::of(true, "[1/3] try the change on m1"), Ending::Applied);
    }

    #[test]
    fn each_class_allows_its_own_endings() {
        let holds = |class| ENDINGS.map(|ending| judge(class, ending, None) == Verdict::Holds(ending));

        assert_eq!(holds(Class::Harmless), [true, false, false]);
        assert_eq!(holds(Class::Refused), [false, true, false]);
        assert_eq!(holds(Class::Trial), [true, true, true]);
    }

    #[test]
    fn harm_is_a_violation_however_the_command_has_ended() {
        for ending in ENDINGS {
            assert_eq!(judge(Class::Trial, ending, Some("a".into())), Verdict::Harmed(ending, "a".into()));
        }
    }
}
