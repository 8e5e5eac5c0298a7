//! Measures both sides alternately, row by row.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Result;

use crate::{
    gap,
    load::Load,
    members::Members,
    rows::{Row, fill},
    usage::{self, Usage},
};

/// What to run on each side.
pub struct Plan {
    /// The workloads.
    pub rows: Vec<Row>,
    /// Numbers of clients for each.
    pub clients: Vec<usize>,
    /// Rounds per row. The sides alternate, so that a brief slowdown of the machine affects both.
    pub turns: usize,
    /// The measured time per round.
    pub duration: Duration,
    /// Kills of the leader.
    pub kills: usize,
}

/// One row at one number of clients.
pub struct Cell {
    /// The workload.
    pub row: Row,
    /// The clients.
    pub clients: usize,
    /// The result.
    pub load: Load,
    /// The members' resource usage during it.
    pub usage: Usage,
}

impl Cell {
    /// Adds another round's results.
    fn add(&mut self, turn: Cell) -> Result<()> {
        self.load.operations += turn.load.operations;
        self.load.seconds += turn.load.seconds;
        self.load.latency.add(turn.load.latency)?;
        self.usage.cpu_seconds += turn.usage.cpu_seconds;
        self.usage.written_bytes += turn.usage.written_bytes;
        self.usage.resident_bytes = self.usage.resident_bytes.max(turn.usage.resident_bytes);
        Ok(())
    }
}

/// The results of one side.
pub struct Measured {
    /// `xebec` or `etcd`.
    pub name: &'static str,
    /// The rows, in the plan's order.
    pub cells: Vec<Cell>,
    /// Resident memory of the largest member after all rows.
    pub resident_bytes: u64,
    /// Longest time without an acknowledged write, for each kill of the leader.
    pub gaps: Vec<Duration>,
}

/// Measures all sides. Progress goes to stderr.
///
/// # Errors
/// A member does not start, or a request fails.
pub async fn measure(sides: &[(&'static str, PathBuf)], dir: &Path, plan: &Plan) -> Result<Vec<Measured>> {
    let mut measured = Vec::new();
    let mut clusters = Vec::new();
    for (name, binary) in sides {
        let started = Instant::now();
        let members = Members::start(binary, dir).await?;
        fill(&members).await?;
        eprintln!("{name}: three members are up and filled ({:.1} s)", started.elapsed().as_secs_f64());
        clusters.push(members);
        measured.push(Measured { name, cells: Vec::new(), resident_bytes: 0, gaps: Vec::new() });
    }

    for row in &plan.rows {
        for clients in &plan.clients {
            for turn in 0..plan.turns {
                for (side, members) in measured.iter_mut().zip(&clusters) {
                    let cell = cell(*row, *clients, members, plan.duration).await?;
                    eprintln!("{:6} {:24} {:4} clients: {}", side.name, row.title(), clients, summary(&cell));
                    match side.cells.last_mut().filter(|_| turn > 0) {
                        Some(cells) => cells.add(cell)?,
                        None => side.cells.push(cell),
                    }
                }
            }
        }
    }

    for (side, members) in measured.iter_mut().zip(&mut clusters) {
        side.resident_bytes = usage::of(&members.pids())?.resident_bytes;
        for _ in 0..plan.kills {
            let longest = gap::after_kill_of_leader(members).await?;
            eprintln!("{:6} write gap after kill -9 of the leader: {longest:.0?}", side.name);
            side.gaps.push(longest);
        }
    }

    Ok(measured)
}

async fn cell(row: Row, clients: usize, members: &Members, duration: Duration) -> Result<Cell> {
    let pids = members.pids();
    let mut before = Usage::default();
    let load = row
        .run(members, clients, duration, || {
            before = usage::of(&pids)?;
            Ok(())
        })
        .await?;
    let usage = usage::of(&pids)?.since(before);
    Ok(Cell { row, clients, load, usage })
}

fn summary(cell: &Cell) -> String {
    let millis = |quantile| cell.load.latency.value_at_quantile(quantile) as f64 / 1_000.0;
    format!(
        "{:9.0}/s  p50 {:7.2} ms  p99 {:7.2} ms  {:6.3} CPU s per 1,000",
        cell.load.operations as f64 / cell.load.seconds,
        millis(0.5),
        millis(0.99),
        cell.usage.cpu_seconds * 1_000.0 / cell.load.operations as f64
    )
}
