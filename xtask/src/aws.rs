//! `cargo xtask aws`: the AWS provider's test against moto, an emulator, on the loopback address.

use std::{
    net::{TcpListener, TcpStream},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result};
use xebec_machine::{process::wait_for, shell};

use crate::build::{self, cargo, run_visibly};

const MOTO: &str = "moto[server]==5.2.7";
const START_LIMIT: Duration = Duration::from_secs(60);

pub fn test() -> Result<()> {
    let venv = build::target_dir().join("moto");
    if !shell::succeeds("python3", &["-m", "ensurepip", "--version"]) {
        build::install(&["python3-venv"])?;
    }
    run_visibly(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
    run_visibly(Command::new(venv.join("bin/pip")).args(["install", "--quiet", MOTO]))?;

    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut moto = Command::new(venv.join("bin/moto_server"));
    moto.args(["--host", "127.0.0.1", "--port", &address.port().to_string()]).stderr(Stdio::null());
    let mut moto = moto.env("AWS_EC2_METADATA_DISABLED", "true").spawn().context("failed to start moto")?;

    let result = wait_for(START_LIMIT, "moto to listen", || Ok(TcpStream::connect(address).ok())).and_then(|_| {
        let mut test = cargo(&[
            "test",
            "-p",
            "xebec-controllers-internal",
            "--features",
            "xebec-controllers-internal/moto",
            "--lib",
            "moto_tests",
        ])?;
        run_visibly(test.env("MOTO_URL", format!("http://{address}")))
    });

    moto.kill()?;
    moto.wait()?;
    result
}
