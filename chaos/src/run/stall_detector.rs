//! Detects stalls of the machine itself, such as CPU steal or overload, by how late a sleeping thread wakes. Client latency
//! during a stall is not the store's alone.

use std::{io, sync::Arc, time::Duration};

use xebec_chaos_core::history::{Event, Standstill};
use xebec_machine::ProcessorTime;

use super::{Recorder, ticker::Ticker};

/// Sleep time per sample.
const PAUSE: Duration = Duration::from_millis(20);
/// Nanoseconds between samples above which the machine counts as stalled.
const LATE: u64 = 100_000_000;

/// Records stalls of the whole machine until it is dropped.
///
/// # Errors
/// The thread cannot be spawned.
pub(super) fn start(recorder: &Arc<Recorder>) -> io::Result<Ticker> {
    let recorder = Arc::clone(recorder);
    let mut before = recorder.now();
    let mut processors_before = ProcessorTime::now().ok();

    Ticker::begin("stall-detector", PAUSE, move || {
        let time = recorder.now();
        let processors = ProcessorTime::now().ok();
        let took = time - before;
        if took > LATE {
            // Zero if the kernel does not report it.
            let stolen = processors.zip(processors_before).map(|(now, before)| now.stolen_since(before));
            let stolen = stolen.unwrap_or_default().as_nanos() as u64;
            recorder.record(&Event::Standstill(Standstill { time, took, stolen }));
        }

        before = time;
        processors_before = processors;
    })
}
