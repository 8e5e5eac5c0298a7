//! Durations in flags and configuration files.

use std::{fmt, str::FromStr, time::Duration};

/// A duration as Kubernetes components write it, such as `1m30s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GoDuration(pub Duration);

impl FromStr for GoDuration {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Releases up to 0.3 also took forms that Go lacks, such as `PT30S` and `1m 30s`.
        let released = || text.parse::<jiff::SignedDuration>().ok()?.try_into().ok();
        let duration = xebec_duration::parse(text).ok().or_else(released);
        duration.map(Self).ok_or_else(|| format!("{text:?} is not a duration such as 30s or 1m30s"))
    }
}

impl fmt::Display for GoDuration {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}s", self.0.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_gos_syntax_or_that_of_earlier_releases() {
        for (text, seconds) in [("0", 0), (".5m", 30), ("1m30s", 90), ("PT30S", 30), ("1m 30s", 90)] {
            assert_eq!(text.parse(), Ok(GoDuration(Duration::from_secs(seconds))), "{text}");
        }
        assert!("-1s".parse::<GoDuration>().is_err() && "30".parse::<GoDuration>().is_err());
    }
}
