//! The same workloads on stock Kubernetes and on Xebec, one side after the other.

mod requests;
mod scheduling;
pub mod side;
mod watches;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};
use xebec_api::Release;

use crate::{credentials::Credentials, objects::Constraint, version};
use side::{Programs, Side};

#[derive(Args)]
pub struct Flags {
    /// The etcd binary of the stock side
    #[arg(long, requires = "kubernetes")]
    etcd: Option<PathBuf>,
    /// The directory of kube-apiserver and kube-scheduler; without it only Xebec is measured
    #[arg(long, requires = "etcd")]
    kubernetes: Option<PathBuf>,
    /// The version that both sides serve [default: the newest that Xebec serves]
    #[arg(long, value_name = "VERSION")]
    kubernetes_version: Option<Release>,
    /// The groups of workloads to run
    #[arg(long, value_delimiter = ',', default_value = "pods,writes,watches,scheduling")]
    groups: Vec<Group>,
    /// Pods to create, in hundreds
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    hundreds_of_pods: u16,
    /// Length of each workload that runs for a time
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Group {
    /// Create, memory, lists, get, patch of the status
    Pods,
    /// Server-side apply, leases, custom resources
    Writes,
    /// Events to 500 watchers
    Watches,
    /// 3,000 pods on 1,000 nodes
    Scheduling,
}

/// One side's result of one workload.
struct Figure {
    name: &'static str,
    value: Measured,
}

#[derive(Clone, Copy)]
enum Measured {
    Throughput { per_second: f64, cpu_each: Duration },
    MemoryMib(f64),
}

pub async fn run(xebec: &Path, dir: &Path, flags: &Flags) -> Result<()> {
    let release = version::choose(flags.kubernetes_version, &[xebec])?;
    let credentials = Credentials::create(dir)?;
    let stock = match (&flags.etcd, &flags.kubernetes) {
        (Some(etcd), Some(kubernetes)) => {
            measure(Programs::Stock { etcd, kubernetes, release }, dir, &credentials, flags).await?
        }
        _ => Vec::new(),
    };
    let ours = measure(Programs::Xebec(xebec, release), dir, &credentials, flags).await?;

    println!("\n| Workload | Stock, per s | Xebec, per s | Ratio | Stock CPU, µs | Xebec CPU, µs | CPU ratio |");
    println!("|---|---|---|---|---|---|---|");
    for (index, figure) in ours.iter().enumerate() {
        println!("| {} | {} |", figure.name, cells(stock.get(index).map(|stock| stock.value), figure.value));
    }
    Ok(())
}

async fn measure(programs: Programs<'_>, dir: &Path, credentials: &Credentials, flags: &Flags) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let time = Duration::from_secs(flags.seconds);
    let side = Side::start(programs, dir, credentials).await?;

    if flags.groups.contains(&Group::Pods) {
        figures.extend(requests::pods(&side, usize::from(flags.hundreds_of_pods) * 100, time).await?);
    }
    if flags.groups.contains(&Group::Writes) {
        figures.extend(requests::writes(&side, time).await?);
    }
    if flags.groups.contains(&Group::Watches) {
        figures.push(watches::fan_out(&side, time).await?);
    }
    side.stop().await?;

    if flags.groups.contains(&Group::Scheduling) {
        for constraint in [Constraint::None, Constraint::ZoneSpread, Constraint::HostAntiAffinity] {
            let mut side = Side::start(programs, dir, credentials).await?;
            figures.push(scheduling::run(&mut side, constraint).await?);
            side.stop().await?;
        }
    }
    Ok(figures)
}

/// A row's cells after its name. Ratios above 1 favour Xebec.
fn cells(stock: Option<Measured>, ours: Measured) -> String {
    use Measured::{MemoryMib, Throughput};
    let micros = |time: Duration| time.as_secs_f64() * 1e6;
    match (stock, ours) {
        (Some(Throughput { per_second: theirs, cpu_each: their_cpu }), Throughput { per_second, cpu_each }) => {
            let their_cpu = micros(their_cpu);
            let cpu = micros(cpu_each);
            let ratio = per_second / theirs;
            let cpu_ratio = their_cpu / cpu;
            format!("{theirs:.1} | {per_second:.1} | {ratio:.1} | {their_cpu:.1} | {cpu:.1} | {cpu_ratio:.1}")
        }
        (_, Throughput { per_second, cpu_each }) => format!("| {per_second:.1} | | | {:.1} |", micros(cpu_each)),
        (Some(MemoryMib(theirs)), MemoryMib(mib)) => {
            format!("{theirs:.0} MiB | {mib:.0} MiB | {:.1} | | |", theirs / mib)
        }
        (_, MemoryMib(mib)) => format!("| {mib:.0} MiB | | | |"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_above_one_favour_xebec() {
        let rate = |per_second, micros| Measured::Throughput { per_second, cpu_each: Duration::from_micros(micros) };
        assert_eq!(cells(Some(rate(100.0, 900)), rate(400.0, 300)), "100.0 | 400.0 | 4.0 | 900.0 | 300.0 | 3.0");
        assert_eq!(
            cells(Some(Measured::MemoryMib(900.0)), Measured::MemoryMib(300.0)),
            "900 MiB | 300 MiB | 3.0 | | |"
        );
    }
}
