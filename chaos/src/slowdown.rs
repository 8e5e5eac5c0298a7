//! The ways in which all members are slow at once.

use std::{fmt, str::FromStr, time::Duration};

use anyhow::{Context as _, Error, Result, bail, ensure};

/// Percent of a core. The kernel accepts no quota below a hundredth of its period.
const CPU_PERCENT: std::ops::RangeInclusive<f64> = 1.0..=10_000.0;

/// A condition of every member's hardware.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slowdown {
    /// Every sync takes this much longer.
    Syncs(Duration),
    /// A round trip between two members takes this much longer.
    RoundTrip(Duration),
    /// The processes of a member share so many thousandths of a core.
    Cpu { millicores: u32 },
}

impl FromStr for Slowdown {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text.split_once('=') {
            Some(("syncs", value)) => Ok(Self::Syncs(xebec_duration::parse(value)?)),
            Some(("round-trip", value)) => Ok(Self::RoundTrip(xebec_duration::parse(value)?)),
            Some(("cpu", value)) => {
                let percent = value.strip_suffix('%').and_then(|number| number.parse::<f64>().ok());
                let percent = percent.context("expected a share of one core, such as cpu=5%")?;
                ensure!(CPU_PERCENT.contains(&percent), "the quota must be between 1% and 10000%");
                Ok(Self::Cpu { millicores: (percent * 10.0).round() as u32 })
            }
            _ => bail!("expected syncs=DURATION, round-trip=DURATION or cpu=PERCENT%"),
        }
    }
}

impl fmt::Display for Slowdown {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syncs(delay) => write!(out, "syncs of {} ms", delay.as_millis()),
            Self::RoundTrip(delay) => write!(out, "round trips of {} ms", delay.as_millis()),
            Self::Cpu { millicores } => write!(out, "{} % of a core each", f64::from(*millicores) / 10.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_has_a_name_and_a_value_with_its_unit() {
        let parsed = |text: &str| text.parse::<Slowdown>().ok();
        assert_eq!(parsed("syncs=500ms"), Some(Slowdown::Syncs(Duration::from_millis(500))));
        assert_eq!(parsed("round-trip=1s"), Some(Slowdown::RoundTrip(Duration::from_secs(1))));
        assert_eq!(parsed("cpu=2.5%"), Some(Slowdown::Cpu { millicores: 25 }));

        for invalid in ["syncs", "syncs=500", "cpu=5", "cpu=0.5%", "cpu=NaN%", "memory=1%"] {
            assert_eq!(parsed(invalid), None, "{invalid}");
        }
    }
}
