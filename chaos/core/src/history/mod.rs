//! Histories: every request and response with its time, and the faults. On disk they are JSON lines, described in
//! `docs/testing/chaos-history.md`.

mod action;
mod describe;
mod event;
mod facts;
mod reader;
mod record;
pub mod settings;
mod writer;

pub use action::{Action, Answer, MicroOperation};
pub use event::{
    Event, FORMAT_VERSION, Fault, FaultPhase, Header, KeyEvent, Leadership, Measure, Output, PreviousValue, Standstill,
    WatchMessage, WatchStep,
};
pub use facts::Facts;
pub use reader::{ReadError, read};
pub use record::{History, Operation, Outcome};
pub use writer::Writer;
