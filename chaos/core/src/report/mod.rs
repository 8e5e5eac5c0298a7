//! The report: one self-contained HTML page per run.

mod axis;
mod counterexample;
pub(crate) mod figures;
mod gaps;
mod lanes;
pub(crate) mod left_out;
pub(crate) mod page;
mod panels;
mod results;
mod spread;

pub use figures::{Distribution, FaultGap, Figures};
pub use results::{Results, summary};
pub use spread::{Spread, spreads};

#[allow(deprecated, reason = "keeps the released path")]
pub use crate::deprecated::render;
