//! From events to lines.

use std::io::{self, Write};

use serde::Serialize;

use super::{Event, Header};

/// Writes a history, line by line.
#[derive(Debug)]
pub struct Writer<W: Write> {
    sink: W,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// The sink fails.
    pub fn new(sink: W, header: &Header) -> io::Result<Self> {
        Self::with_first_line(sink, header)
    }

    pub(super) fn with_first_line(mut sink: W, line: &impl Serialize) -> io::Result<Self> {
        serde_json::to_writer(&mut sink, line)?;
        sink.write_all(b"\n")?;
        Ok(Self { sink })
    }

    /// Writes one event.
    ///
    /// # Errors
    /// The sink fails.
    pub fn write(&mut self, event: &Event) -> io::Result<()> {
        serde_json::to_writer(&mut self.sink, event)?;
        self.sink.write_all(b"\n")
    }

    /// Hands everything to the operating system.
    ///
    /// # Errors
    /// The sink fails.
    pub fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}
