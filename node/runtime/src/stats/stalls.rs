//! Pressure stall information (PSI, KEP-4205): how long a cgroup's tasks have waited for CPU, memory and I/O.

use std::path::Path;

use serde::Serialize;

use super::host;

/// One line of a pressure file, with the field names of the summary API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Stall {
    /// The kernel's unit, which a kubelet passes on although its API's comment says nanoseconds.
    #[serde(rename = "total")]
    pub(crate) total_micros: u64,
    /// Percent of the last 10, 60 and 300 seconds.
    avg10: f64,
    avg60: f64,
    avg300: f64,
}

/// The stalls for one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Psi {
    /// While all tasks waited.
    pub(crate) full: Stall,
    /// While at least one did.
    pub(crate) some: Stall,
}

/// A cgroup's stalls, each with its resource: `cpu`, `memory` or `io`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stalls(pub(crate) Vec<(&'static str, Psi)>);

impl Stalls {
    /// Empty on cgroup v1, and if the kernel has PSI turned off.
    pub(crate) fn of(cgroup: &Path) -> Self {
        let read = |resource: &'static str| {
            let text = host::read(cgroup.join(format!("{resource}.pressure")))?;
            Some((resource, Psi::parse(&text)?))
        };
        Self(["cpu", "memory", "io"].into_iter().filter_map(read).collect())
    }
}

impl Psi {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let line = |kind: &str| text.lines().find_map(|line| line.strip_prefix(kind)).and_then(Stall::parse);
        // Before Linux 5.13, the CPU has no `full` line.
        Some(Self { some: line("some ")?, full: line("full ").unwrap_or_default() })
    }
}

impl Stall {
    fn parse(fields: &str) -> Option<Self> {
        let field = |name: &str| fields.split_whitespace().find_map(|field| field.strip_prefix(name));
        Some(Self {
            total_micros: field("total=")?.parse().ok()?,
            avg10: field("avg10=")?.parse().ok()?,
            avg60: field("avg60=")?.parse().ok()?,
            avg300: field("avg300=")?.parse().ok()?,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use super::*;

    /// Of a cgroup whose tasks have waited 2.5 s for I/O, and 0.5 s all at once.
    pub(crate) fn of_io() -> Stalls {
        let text = "some avg10=1.50 avg60=0.25 avg300=0.00 total=2500000\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=500000\n";
        Stalls(vec![("io", Psi::parse(text).unwrap())])
    }

    #[test]
    fn only_the_resources_that_the_kernel_reports_are_there() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Stalls::of(dir.path()).0.is_empty());

        fs::write(dir.path().join("cpu.pressure"), "some avg10=1.50 avg60=2.00 avg300=3.25 total=7\n").unwrap();
        fs::write(dir.path().join("io.pressure"), "").unwrap();
        let some = Stall { total_micros: 7, avg10: 1.5, avg60: 2.0, avg300: 3.25 };
        assert_eq!(Stalls::of(dir.path()).0, [("cpu", Psi { some, full: Stall::default() })]);
    }
}
