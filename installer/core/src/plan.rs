//! What a command will do, or why it refuses.

use std::fmt;

/// The steps of a command, in order. Each can be repeated, and a command that was interrupted plans again from what it finds.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan<S> {
    pub steps: Vec<S>,
    /// What is lost, and the preconditions that were overridden.
    pub warnings: Vec<String>,
}

/// A precondition that does not hold, or could not be proved.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    reason: String,
    remedy: String,
    /// What was asked of whom, with the responses.
    evidence: Vec<String>,
    is_forceable: bool,
}

impl<S> Plan<S> {
    pub fn of(steps: impl IntoIterator<Item = S>) -> Self {
        Self { steps: steps.into_iter().collect(), warnings: Vec::new() }
    }

    /// Requires a precondition that `--force` overrides; it then becomes a warning.
    pub fn require(&mut self, precondition: Result<(), Refusal>, force: bool) -> Result<(), Refusal> {
        let Err(refusal) = precondition else { return Ok(()) };
        if !force {
            return Err(Refusal { is_forceable: true, ..refusal });
        }

        self.warnings.push(format!("forced, although {}", refusal.reason));
        Ok(())
    }
}

impl Refusal {
    pub fn new(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { reason: reason.into(), remedy: remedy.into(), evidence: Vec::new(), is_forceable: false }
    }

    pub(crate) fn with_evidence(self, evidence: Vec<String>) -> Self {
        Self { evidence, ..self }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "refused: {}; {}", self.reason, self.remedy)?;
        for line in &self.evidence {
            write!(out, "\n  {line}")?;
        }
        if self.is_forceable {
            write!(out, "\n--force overrides this check.")?;
        } else if !self.evidence.is_empty() {
            write!(out, "\nNo flag overrides this check.")?;
        }
        Ok(())
    }
}

impl std::error::Error for Refusal {}
