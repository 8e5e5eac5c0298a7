//! The settings of a run that checkers and the report need. They are further fields of a history's first line, which
//! readers of format 1 ignore; a history without them gets the defaults.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read as _, Write},
};

use serde::{Deserialize, Serialize};

use super::{Header, History, ReadError, Writer};

/// How a run was set up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunSettings {
    /// Voting members, named from `m1`.
    pub members: usize,
    /// Nanoseconds that a healthy, connected majority may take to acknowledge a write.
    pub outage_max: u64,
    /// The built-in workloads that ran.
    pub workloads: Vec<String>,
    /// The faults that were chosen. A short run may not reach all of them.
    pub faults: Vec<String>,
    /// The other faults, each with the reason.
    pub faults_left_out: BTreeMap<String, String>,
    /// The user's own faults that may take the quorum away.
    pub faults_without_quorum: Vec<String>,
}

impl RunSettings {
    /// The default of [`Self::outage_max`].
    pub const OUTAGE_MAX_DEFAULT: u64 = 10_000_000_000;

    /// The scheduler and the controllers may take this multiple of [`Self::outage_max`]: their leader's lease can only
    /// expire once the store serves again.
    pub const CONTROL_LOOPS_FACTOR: u32 = 2;
}

impl Default for RunSettings {
    fn default() -> Self {
        Self {
            members: 3,
            outage_max: Self::OUTAGE_MAX_DEFAULT,
            workloads: Vec::new(),
            faults: Vec::new(),
            faults_left_out: BTreeMap::new(),
            faults_without_quorum: Vec::new(),
        }
    }
}

#[derive(Serialize)]
struct FirstLine<'run> {
    #[serde(flatten)]
    header: &'run Header,
    #[serde(flatten)]
    settings: &'run RunSettings,
}

/// Begins a history.
///
/// # Errors
/// The sink fails.
pub fn writer<W: Write>(sink: W, header: &Header, settings: &RunSettings) -> io::Result<Writer<W>> {
    Writer::with_first_line(sink, &FirstLine { header, settings })
}

/// Reads a whole history, and its settings.
///
/// # Errors
/// The source fails or the lines are not a history.
pub fn read(mut source: impl BufRead) -> Result<(History, RunSettings), ReadError> {
    let mut first = String::new();
    source.read_line(&mut first)?;

    let history = super::read(first.as_bytes().chain(source))?;
    let settings = serde_json::from_str(&first).map_err(|source| ReadError::Line { line: 1, source })?;
    Ok((history, settings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_back_and_do_not_disturb_a_reader_that_knows_none() {
        let settings = RunSettings { members: 5, faults: vec!["halves".into()], ..RunSettings::default() };
        let header = Header { seed: 7, ..Header::default() };
        let mut bytes = Vec::new();
        writer(&mut bytes, &header, &settings).unwrap();

        assert_eq!(read(bytes.as_slice()).unwrap().1, settings);
        assert_eq!(crate::history::read(bytes.as_slice()).unwrap().header, header);
    }

    #[test]
    fn a_history_without_settings_has_the_defaults() {
        let (history, settings) = read(r#"{"xebec_history":1,"seed":7}"#.as_bytes()).unwrap();
        assert_eq!((history.header.seed, settings), (7, RunSettings::default()));
    }
}
