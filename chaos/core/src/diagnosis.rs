//! The verdicts of `xebec chaos --installed --diagnosis` (`docs/testing/diagnosis.md`).
//!
//! The run's clients decide whether there is [harm]. Only then is the text of `xebec status` [read](status), as an operator reads
//! it: its first finding must [name the culprit](verdict), and the commands in it must [repair](advice) the cluster.

pub mod advice;
pub mod harm;
pub mod status;
pub mod verdict;
