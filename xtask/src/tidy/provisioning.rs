//! The shell scripts must pass ShellCheck, and the examples for cloud-init and Ansible yamllint.

use xebec_machine::{shell, skip};

use crate::build;

const YAML_RULES: &str =
    "{extends: default, rules: {line-length: {max: 120}, document-start: disable, comments: disable}}";
/// The program, which is also its package, its flags, and what it checks.
const LINTERS: [(&str, &[&str], &str); 5] = [
    ("shellcheck", &[], "installer/install.sh"),
    ("shellcheck", &[], ".github/verify-release"),
    ("shellcheck", &["--shell=sh"], "cluster/src/enter-node.sh"),
    ("shellcheck", &["--shell=sh"], "xtask/src/scenarios/upgrade-files.sh"),
    ("yamllint", &["--strict", "-d", YAML_RULES], "examples/unattended"),
];

pub fn check() -> Vec<String> {
    let mut violations = Vec::new();
    for (program, flags, path) in LINTERS {
        build::install_optional(&[(program, program)]);
        if shell::find_program(program).is_none() && !skip::is_forbidden() {
            eprintln!("tidy: skipped {path}: {program} is not installed");
            continue;
        }

        let status = std::process::Command::new(program).current_dir(build::root()).args(flags).arg(path).status();
        if !status.is_ok_and(|status| status.success()) {
            violations.push(format!("{path} does not pass {program}"));
        }
    }
    violations
}
