//! `cargo xtask tutorial`: runs each `sh` block of the tutorial, and compares its output with the `text` block that follows.

use std::fs;

use anyhow::{Context as _, Result, ensure};

use super::testbed::Testbed;
use crate::build;

const PAGE: &str = "docs/tutorial.md";

struct Step<'a> {
    commands: &'a str,
    output: &'a str,
}

pub fn run(testbed: &mut Testbed) -> Result<()> {
    let page = fs::read_to_string(build::root().join(PAGE))?;
    let host = testbed.boot_with_containerd("m1", 11)?;
    host.configure_node()?;
    host.script("rm .kube/config; touch variables")?;

    for Step { commands, output } in steps(&page)? {
        let printed = host.script(&format!(". ./variables\n{commands}export -p >variables"))?;
        let without_tokens: Vec<_> = printed.lines().filter(|line| !line.starts_with("xebec join")).collect();
        testbed.report(&format!("$ {commands}{}", without_tokens.join("\n")));
        ensure!(shows(&printed, output), "the page says instead:\n{output}");
    }
    Ok(())
}

fn steps(page: &str) -> Result<Vec<Step<'_>>> {
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        if let Some(commands) = block.strip_prefix("sh\n") {
            steps.push(Step { commands, output: "" });
        } else {
            let output = block.strip_prefix("text\n").context("a block is neither sh nor text")?;
            steps.last_mut().context("an output has no command")?.output = output;
        }
    }
    ensure!(!steps.is_empty(), "{PAGE} has no commands");
    Ok(steps)
}

/// Whether `printed` has the page's lines in order. Words with digits, such as ages and addresses, differ between runs.
fn shows(printed: &str, page: &str) -> bool {
    fn words(line: &str) -> impl Iterator<Item = &str> {
        line.split_whitespace().filter(|word| !word.contains(|letter: char| letter.is_ascii_digit()))
    }

    let mut printed = printed.lines();
    page.lines().filter(|line| *line != "...").all(|line| printed.any(|found| words(found).eq(words(line))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_may_differ_only_in_numbers_and_in_lines_that_are_left_out() {
        let pages = ["...\nm1 Ready 5s", "m1 NotReady 5s", "m1 Ready 5s\nNAME"];
        assert_eq!(pages.map(|page| shows("NAME\nm1   Ready   12s", page)), [true, false, false]);
    }

    #[test]
    fn the_pages_commands_are_valid_shell() {
        for step in steps(&fs::read_to_string(build::root().join(PAGE)).unwrap()).unwrap() {
            xebec_machine::shell::run("sh", &["-nc", step.commands]).unwrap();
        }
    }
}
