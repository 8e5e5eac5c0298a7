//! Whether the machine itself goes on. A thread that only sleeps notices when it is woken late: a virtual machine whose host
//! takes its processors away, or one with far too much to do. What clients waited for then is not the store's doing alone.

use std::{io, sync::Arc, time::Duration};

use xebec_chaos_core::history::{Event, Standstill};
use xebec_machine::ProcessorTime;

use super::{Recorder, beat::Beat};

/// Between two looks.
const PAUSE: Duration = Duration::from_millis(20);
/// Nanoseconds: whoever is woken later than this was held up by more than the processes of a busy machine.
const LATE: u64 = 100_000_000;

/// Records standstills until it is dropped.
///
/// # Errors
/// There is no thread to be had.
pub(super) fn feel(recorder: &Arc<Recorder>) -> io::Result<Beat> {
    let recorder = Arc::clone(recorder);
    let (mut before, mut processors_before) = (recorder.now(), ProcessorTime::now().ok());
    Beat::begin("pulse", PAUSE, move || {
        let (time, processors) = (recorder.now(), ProcessorTime::now().ok());
        let took = time - before;
        if took > LATE {
            // None where nobody tells.
            let stolen = processors.zip(processors_before).map(|(now, before)| now.stolen_since(before));
            let stolen = stolen.unwrap_or_default().as_nanos() as u64;
            recorder.record(&Event::Standstill(Standstill { time, took, stolen }));
        }
        (before, processors_before) = (time, processors);
    })
}
