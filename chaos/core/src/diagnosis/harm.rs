//! What one client has seen of the cluster. Times count from the start of the run.

use std::time::Duration;

/// Successes in a row that end harm. A single one may be luck, as on a link that loses packets.
const SUCCESSES_MIN: u32 = 2;

/// The recent attempts of one client.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    harm: Option<Harm>,
    successes_in_a_row: u32,
    last_success_began: Option<Duration>,
}

/// Failures without two successes in a row between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Harm {
    /// When the first failed attempt began.
    pub since: Duration,
    /// When the last failed attempt began.
    pub last_began: Duration,
    /// When it ended.
    pub last_ended: Duration,
    /// Why it failed.
    pub error: String,
}

impl Attempts {
    /// Adds an attempt. They do not overlap.
    pub fn record(&mut self, began: Duration, ended: Duration, result: Result<(), String>) {
        match result {
            Ok(()) => {
                self.successes_in_a_row = self.successes_in_a_row.saturating_add(1);
                self.last_success_began = Some(began);
                if self.successes_in_a_row >= SUCCESSES_MIN {
                    self.harm = None;
                }
            }
            Err(error) => {
                let since = self.harm.as_ref().map_or(began, |harm| harm.since);
                self.successes_in_a_row = 0;
                self.harm = Some(Harm { since, last_began: began, last_ended: ended, error });
            }
        }
    }

    /// The harm that has not ended.
    pub fn harm(&self) -> Option<&Harm> {
        self.harm.as_ref()
    }

    /// Whether it is unharmed, as an attempt has shown that began at `time` or later.
    pub fn is_served_since(&self, time: Duration) -> bool {
        self.harm.is_none() && self.last_success_began.is_some_and(|began| began >= time)
    }
}

impl Harm {
    /// Only the time that failures have shown: a client that waits for a response is not known to be harmed.
    pub fn length(&self) -> Duration {
        self.last_ended.saturating_sub(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One attempt a second: `+` succeeds, and `-` fails.
    fn attempts(outcomes: &str) -> Attempts {
        let mut attempts = Attempts::default();
        for (second, outcome) in (0..).zip(outcomes.chars()) {
            let result = if outcome == '+' { Ok(()) } else { Err("refused".to_owned()) };
            attempts.record(Duration::from_secs(second), Duration::from_secs(second + 1), result);
        }
        attempts
    }

    fn harm_seconds(outcomes: &str) -> Option<u64> {
        attempts(outcomes).harm().map(|harm| harm.length().as_secs())
    }

    #[test]
    fn a_single_success_does_not_end_harm_and_two_do() {
        assert_eq!(harm_seconds("++---"), Some(3));
        assert_eq!(harm_seconds("-+-+-"), Some(5));
        assert_eq!(harm_seconds("---+"), Some(3));
        assert_eq!(harm_seconds("---++"), None);
        assert_eq!(harm_seconds("---++-"), Some(1));
    }

    #[test]
    fn only_an_attempt_that_began_later_shows_that_a_client_is_served() {
        let third = Duration::from_secs(2);

        assert!(attempts("+++").is_served_since(third));
        assert!(!attempts("++").is_served_since(third));
        assert!(!attempts("+-+").is_served_since(third));
        assert!(!attempts("").is_served_since(Duration::ZERO));
    }
}
