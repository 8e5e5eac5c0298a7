//! A count of the nodes, pod groups, Services and queued pods that this thread has read, for tests of how work grows.

#[cfg(test)]
thread_local! {
    static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Does nothing outside tests.
pub(crate) fn record() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

#[cfg(test)]
pub(crate) fn during<T>(work: impl FnOnce() -> T) -> usize {
    VISITS.set(0);
    work();
    VISITS.get()
}
