//! When a master restarts itself.

/// With less validity than this left, certificates are replaced even if the master cannot restart.
const URGENT_SECONDS: i64 = 14 * 24 * 3600;

#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// Whether there are new keys, certificates are due, or `xebec upgrade` asks for a restart.
    pub is_wanted: bool,
    /// Whether the certificates that the master started with are valid by its clock. Its connections were made with them.
    pub are_certificates_valid: bool,
    /// The validity that its certificate files have left; not positive if they are invalid.
    pub seconds_left: i64,
    /// Whether the installed program accepts the configuration.
    pub would_start: bool,
    pub are_all_healthy: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    None,
    Postpone,
    /// Replace the files, which the components reload.
    RenewInPlace,
    /// Restart under the lock that admits one master at a time.
    RestartInTurn,
    /// The master cannot even reach its store for the lock, so nothing is lost.
    RestartNow,
}

/// The value of a request to restart: the run that it is for, and then the masters that need not be healthy, each on a line. Release 0.4
/// knows only a request without those.
pub fn request(run_id: &str, excused: &[String]) -> String {
    excused.iter().fold(run_id.to_owned(), |text, name| format!("{text}\n{name}"))
}

/// The excused masters of a request, if it is for this run.
pub fn read_request(text: &str, run_id: &str) -> Option<Vec<String>> {
    let mut lines = text.lines();
    (lines.next()? == run_id).then(|| lines.map(str::to_owned).collect())
}

pub fn decide(seen: Observation) -> Action {
    if !seen.is_wanted && seen.are_certificates_valid {
        Action::None
    } else if seen.would_start && !seen.are_certificates_valid {
        Action::RestartNow
    } else if seen.would_start && seen.are_all_healthy {
        Action::RestartInTurn
    } else if seen.seconds_left < URGENT_SECONDS {
        Action::RenewInPlace
    } else {
        Action::Postpone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUE: Observation = Observation {
        is_wanted: true,
        are_certificates_valid: true,
        seconds_left: URGENT_SECONDS,
        would_start: true,
        are_all_healthy: true,
    };

    #[test]
    fn a_serving_master_never_restarts_into_a_bad_configuration_or_beside_a_failed_master() {
        assert_eq!(decide(DUE), Action::RestartInTurn);
        assert_eq!(decide(Observation { is_wanted: false, ..DUE }), Action::None);

        for blocked in [Observation { would_start: false, ..DUE }, Observation { are_all_healthy: false, ..DUE }] {
            assert_eq!(decide(blocked), Action::Postpone);
            assert_eq!(decide(Observation { seconds_left: 3600, ..blocked }), Action::RenewInPlace);
        }
    }

    #[test]
    fn invalid_certificates_are_replaced_without_the_store() {
        let invalid = Observation { are_certificates_valid: false, seconds_left: 0, are_all_healthy: false, ..DUE };
        assert_eq!(decide(invalid), Action::RestartNow);
        assert_eq!(decide(Observation { would_start: false, ..invalid }), Action::RenewInPlace);
    }
}
