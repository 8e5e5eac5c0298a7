//! The report: one self-contained HTML page per run.

mod axis;
mod counterexample;
pub(crate) mod figures;
mod gaps;
mod lanes;
mod left_out;
mod page;
mod panels;
mod results;
mod spread;

pub use figures::{Distribution, FaultGap, Figures};
pub use left_out::faults_left_out;
pub use page::render;
pub use results::{Results, summary};
pub use spread::{Spread, spreads};
