//! A scenario's writes as text.

use crate::{api::Write, snapshot::differences};

/// One line for each write, with its step, its time and the fields that it changed.
pub fn describe(history: &[Write]) -> String {
    let lines = history.iter().map(|write| {
        let mut line = format!("{:2} {:9.3} {write}", write.step, (write.at - history[0].at).as_secs_f64());
        if let (Some(old), Some(new)) = (&write.old, &write.new) {
            for changed in differences(old, new).iter().filter(|changed| changed.path != "metadata.resourceVersion") {
                line.push_str(&format!(" {}={}", changed.path, changed.right));
            }
        }
        line
    });
    lines.collect::<Vec<_>>().join("\n")
}
