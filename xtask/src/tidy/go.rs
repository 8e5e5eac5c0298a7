//! Go sources must parse, and be formatted and simplified as `gofmt -s` does; our Go programs must pass `go vet`.

use anyhow::Result;
use xebec_machine::{shell, skip};

use super::sources::files_with_extension;
use crate::{
    build, clients,
    conformance::{operator, programs},
    kubernetes_release,
};

pub fn check() -> Result<Vec<String>> {
    if shell::find_program("gofmt").is_none() {
        if skip::is_forbidden() {
            return Ok(vec!["gofmt is not installed, so the Go sources cannot be checked".to_owned()]);
        }
        eprintln!("tidy: skipped the Go sources: gofmt is not installed");
        return Ok(Vec::new());
    }

    let mut violations = Vec::new();
    for path in files_with_extension(&build::root(), "go")? {
        if !shell::run("gofmt", &["-e", "-s", "-l", &path.to_string_lossy()])?.is_empty() {
            violations.push(format!("{0} is not formatted: gofmt -s -w {0}", path.display()));
        }
    }

    // Not the conformance suite, which only calls Kubernetes' tests, nor its CSI driver and the stock programs, which are vetted
    // when they are built. Each takes a quarter of an hour to compile.
    for module in [operator::MODULE, clients::GO_MODULE, crate::robustness::GO_MODULE, kubernetes_release::GENERATOR] {
        violations.extend(programs::go_vet(module).err().map(|error| format!("{error:#}")));
    }
    Ok(violations)
}
