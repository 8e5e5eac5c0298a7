//! A periodic task on its own thread, independent of the async runtime.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

/// Runs a closure periodically until it is dropped.
pub(super) struct Ticker {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Ticker {
    /// Calls `tick` after each `pause`.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn begin(name: &str, pause: Duration, mut tick: impl FnMut() + Send + 'static) -> io::Result<Self> {
        let is_over = Arc::new(AtomicBool::new(false));
        let over = Arc::clone(&is_over);
        let ticks = move || {
            while !over.load(Ordering::Relaxed) {
                std::thread::sleep(pause);
                tick();
            }
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(ticks)?;
        Ok(Self { is_over, thread: Some(thread) })
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        // Its results are in the history.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
