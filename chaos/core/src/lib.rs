//! Histories of client operations, their checkers, and the report. Pure: the chaos runner or the store's simulator records a
//! [`history::History`], and each checker returns a [`verdict::Verdict`].

#![forbid(unsafe_code)]

pub mod checks;
pub mod cycles;
pub mod data;
pub mod diagnosis;
pub mod export;
pub mod history;
pub mod linear;
pub mod live;
pub mod matrix;
pub mod report;
pub mod verdict;

#[cfg(test)]
mod made;
