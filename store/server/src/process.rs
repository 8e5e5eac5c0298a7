//! The metrics of the process.

use crate::exposition::Exposition;

/// Writes the metrics that are available; none on other systems.
pub(crate) fn expose(out: &mut Exposition) {
    for (name, help, value) in xebec_metrics::process::samples() {
        if name.ends_with("_total") {
            out.counter(name, help, value);
        } else {
            out.gauge(name, help, value);
        }
        // etcd also has names of its own for these.
        match name {
            "process_open_fds" => out.gauge("os_fd_used", "The number of used file descriptors.", value),
            "process_max_fds" => out.gauge("os_fd_limit", "The file descriptor limit.", value),
            _ => {}
        }
    }
    let help = "The total number of times a listener reached its connection limit.";
    out.counter("xebec_server_ports_full_total", help, crate::listen::ports_full());
}
