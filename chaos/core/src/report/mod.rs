//! The report: one self-contained HTML page per run.

mod axis;
mod counterexample;
mod figures;
mod gaps;
mod lanes;
mod page;
mod panels;
mod results;
mod spread;

pub use figures::{Distribution, FaultGap, Figures};
pub use page::render;
pub use results::{Results, summary};
pub use spread::{Spread, spreads};
