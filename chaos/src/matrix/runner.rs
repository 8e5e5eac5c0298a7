//! A whole matrix of stores: its cells, the threads that measure them, and the comparison with etcd.

use std::{
    fs,
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::matrix::Measurement;

use super::{
    cell::{Attempt, Cell, Outcome},
    etcd_results::EtcdResults,
    faults::{self, Fault},
    report,
    store::{self, Setup},
};
use crate::{names, run::Flags, stores::Program};

const SIZES: [u8; 2] = [3, 5];

struct Matrix<'run> {
    flags: &'run Flags,
    xebec: Program,
    etcd: Program,
    etcd_results: EtcdResults,
    cell_time: Duration,
    folder: PathBuf,
    stop: CancellationToken,
}

pub(crate) async fn run(flags: Flags, stop: CancellationToken) -> Result<()> {
    if flags.faults == ["list"] {
        print!("{}", names::listing::<Fault>());
        return Ok(());
    }
    tokio::task::spawn_blocking(move || run_all(&flags, &stop)).await.context("the run panicked")?
}

fn run_all(flags: &Flags, stop: &CancellationToken) -> Result<()> {
    let cells = cells(flags)?;
    let cell_time = flags.matrix.store_cell_time()?;
    let etcd = flags.etcd.as_ref().context("--matrix needs --etcd, the program to compare with")?;
    let etcd_results = EtcdResults::open(flags.matrix.etcd_results.clone(), etcd, cell_time)?;

    let name = format!("{}-matrix", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));
    let folder = std::path::absolute(flags.out.join(name))?;
    fs::create_dir_all(&folder).with_context(|| format!("failed to create {}", folder.display()))?;
    println!(
        "machine: {}\n{} cells; the members' logs are in {}",
        xebec_machine::describe(),
        cells.len(),
        folder.display()
    );

    let matrix = Matrix {
        flags,
        xebec: Program::Xebec(flags.program()?),
        etcd: Program::Etcd(etcd.clone()),
        etcd_results,
        cell_time,
        folder,
        stop: stop.child_token(),
    };
    report::conclude(&matrix.judge_all(&cells)?, &matrix.folder)
}

fn cells(flags: &Flags) -> Result<Vec<Cell>> {
    let mut faults: Vec<Fault> = names::chosen("--matrix --faults", &flags.faults)?;
    if flags.faults.is_empty() {
        faults.retain(|fault| !fault.needs_master());
    }
    for fault in &faults {
        ensure!(!fault.needs_master(), "{} needs --installed", names::name(fault));
    }

    faults::check_possible(&faults)?;

    let sizes = flags.members.as_ref().map_or(&SIZES[..], std::slice::from_ref);
    Ok(Cell::all(&faults, flags.matrix.victim, sizes))
}

impl Matrix<'_> {
    /// The outcomes, in the order of `cells`.
    fn judge_all(&self, cells: &[Cell]) -> Result<Vec<Outcome>> {
        let next = AtomicUsize::new(0);
        let first_error = OnceLock::new();
        let job = || {
            let mut outcomes = Vec::new();
            while let Some(&cell) = cells.get(next.fetch_add(1, Ordering::Relaxed)) {
                match cell.judge(|number| self.attempt(cell, number)) {
                    Ok(outcome) => outcomes.push(outcome),
                    Err(error) => {
                        // The other jobs then fail too, as interrupted.
                        first_error.get_or_init(|| error.context(format!("failed to measure {cell}")));
                        self.stop.cancel();
                        break;
                    }
                }
            }
            outcomes
        };

        let joined: Result<Vec<_>> = thread::scope(|scope| {
            let jobs: Vec<_> = (0..self.flags.matrix.jobs()).map(|_| scope.spawn(job)).collect();
            jobs.into_iter().map(|job| job.join().map_err(|_| anyhow!("a thread of the run panicked"))).collect()
        });
        if let Some(error) = first_error.into_inner() {
            return Err(error);
        }

        let mut outcomes: Vec<_> = joined?.into_iter().flatten().collect();
        outcomes.sort_by_key(|outcome| cells.iter().position(|cell| *cell == outcome.cell));
        Ok(outcomes)
    }

    /// A repeat measures etcd again, since the machine may have been quicker when its result was kept.
    fn attempt(&self, cell: Cell, number: usize) -> Result<Attempt> {
        let xebec = self.measure(cell, &self.xebec, number)?;
        let etcd = match self.etcd_results.get(cell) {
            Some(kept) if number == 0 => kept,
            _ => {
                let measured = self.measure(cell, &self.etcd, number)?;
                self.etcd_results.save(cell, &measured)?;
                measured
            }
        };

        let attempt = Attempt { violations: xebec.violations_beside(&etcd), xebec, etcd: Some(etcd) };
        report::print_attempt(cell, &attempt);
        Ok(attempt)
    }

    fn measure(&self, cell: Cell, program: &Program, number: usize) -> Result<Measurement> {
        let (name, arguments) = match program {
            Program::Xebec(_) => ("xebec", &self.flags.member_arg[..]),
            Program::Etcd(_) => ("etcd", &[][..]),
        };
        let dir = format!("{}-{}-{}-{name}-{number}", names::name(&cell.fault), names::name(&cell.role), cell.members);

        let setup = Setup { program, arguments, time: self.cell_time, stop: &self.stop };
        store::measure(cell, &setup, &self.folder.join(dir))
    }
}
