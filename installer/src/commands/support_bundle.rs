//! `xebec support-bundle`. It collects only the files listed here, and removes secrets from each.

use std::{
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    process::Command,
};
use xebec_installer_core::{args, audit_lines::without_audit_events, redaction};

use super::{CheckArgs, Location, certs, config, join_node, status};
use crate::{
    Role,
    backup::bucket,
    files::{self, Staging},
    health::control_plane::CONTROL_PLANE_PATH,
    machine::{Machine, STORE_CLIENT_PORT, keys::Keys, not_installed, program, service::Service, store_client},
    wait::within,
};

const LOG_LINES_MAX: usize = 20_000;
const METRICS_BYTES_MAX: u64 = 32 << 20;
/// Time for each part, since a bundle is wanted when something hangs.
const PART_TIMEOUT: Duration = Duration::from_secs(8);

/// Flags of `xebec support-bundle`.
#[derive(Args)]
pub struct SupportBundle {
    #[command(flatten)]
    location: Location,
    /// Path of the archive, which must not exist [default: xebec-support-NAME-TIME.tar.gz]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// A file of the bundle, or why it could not be collected.
type Part = (&'static str, Result<String>);

pub(super) async fn run(flags: SupportBundle, check_args: CheckArgs) -> Result<()> {
    let dir = &flags.location.config_dir;
    let machine = Machine::find(dir)?.with_context(|| not_installed(dir))?;

    let mut parts = machine_parts(&machine, check_args).await;
    if machine.installation.master.is_some() {
        parts.extend(master_parts(&machine, check_args).await);
    }
    if let Some(node) = &machine.installation.node {
        let object = within(PART_TIMEOUT, join_node::own_node(&machine, node.servers.clone())).await;
        parts.push(("node-status.json", object.map(|node| format!("{:#}", json!(node.map(|node| node.status))))));
        parts.push(("node.log", Service::new(&machine, Role::Worker).last_log_lines(LOG_LINES_MAX)));
    }

    let name = files::unused_name(format!("xebec-support-{}", machine.installation.name).as_ref());
    let staging = Staging::temporary()?;
    files::create_dir(&staging.0.join(&name), 0o700)?;
    let secrets = known_secrets(&machine)?;
    for (file, content) in parts {
        let text = content.unwrap_or_else(|error| format!("error: {error:#}\n"));
        std::fs::write(staging.0.join(&name).join(file), redaction::redact(&text, &secrets))?;
    }

    let packed = staging.0.join("bundle.tar.gz");
    program::run(Command::new("tar").current_dir(&staging.0).arg("-czf").arg(&packed).arg(&name)).await?;
    let path = std::path::absolute(flags.output.unwrap_or_else(|| name.with_added_extension("tar.gz")))?;
    let copy = || {
        io::copy(&mut File::open(&packed)?, &mut File::options().write(true).create_new(true).mode(0o600).open(&path)?)
    };
    copy().with_context(|| format!("failed to write {}", path.display()))?;

    outln!("{}", path.display());
    Ok(())
}

async fn machine_parts(machine: &Machine, check_args: CheckArgs) -> Vec<Part> {
    let output =
        async |program: &str, args: &[&str]| within(PART_TIMEOUT, program::run(Command::new(program).args(args))).await;
    vec![
        ("version.txt", Ok(format!("{}\n", xebec_machine::version::describe()))),
        ("config.yaml", config_without_secrets(machine)),
        ("config-check.txt", within(PART_TIMEOUT, config::check(&machine.dir, check_args)).await.map(String::from)),
        ("kernel.txt", output("uname", &["-a"]).await),
        ("disk.txt", output("df", &["-h", &machine.config.data_dir.to_string_lossy()]).await),
        ("addresses.txt", output("ip", &["address"]).await),
        ("routes.txt", output("ip", &["route", "show", "table", "all"]).await),
    ]
}

async fn master_parts(machine: &Machine, check_args: CheckArgs) -> Vec<Part> {
    let entries = &machine.config.args;
    let api = |path| within(PART_TIMEOUT, machine.get(Ipv4Addr::LOCALHOST.into(), path));
    let plain = async |entries: &[String], default: &str| {
        let address: SocketAddr = args::value(entries, "health-address").unwrap_or(default).parse()?;
        metrics(TcpStream::connect(address).await?).await
    };

    let status = status::read(machine, check_args).await;
    vec![
        ("status.txt", Ok(status.text)),
        ("status.json", Ok(format!("{:#}\n", status.document))),
        ("certificates.txt", certs::list(machine)),
        ("control-plane.json", api(CONTROL_PLANE_PATH).await),
        ("metrics-apiserver.txt", api("/metrics").await),
        ("metrics-store.txt", within(PART_TIMEOUT, store_metrics(machine)).await),
        ("metrics-scheduler.txt", within(PART_TIMEOUT, plain(&entries.scheduler, "127.0.0.1:10259")).await),
        ("metrics-controllers.txt", within(PART_TIMEOUT, plain(&entries.controllers, "127.0.0.1:10257")).await),
        (
            "master.log",
            Service::new(machine, Role::Master).last_log_lines(LOG_LINES_MAX).map(|log| without_audit_events(&log)),
        ),
    ]
}

async fn store_metrics(machine: &Machine) -> Result<String> {
    let connector =
        tokio_rustls::TlsConnector::from(xebec_pki::client_config(&store_client::tls(machine, b"http/1.1"))?);
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, STORE_CLIENT_PORT)).await?;
    metrics(connector.connect(Ipv4Addr::LOCALHOST.into(), stream).await?).await
}

/// In HTTP/1.0, whose response is neither chunked nor followed by another.
async fn metrics(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<String> {
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
    let mut response = String::new();
    stream.take(METRICS_BYTES_MAX).read_to_string(&mut response).await?;
    Ok(response.split_once("\r\n\r\n").context("the response is not HTTP")?.1.to_owned())
}

/// Written from its values, since comments may hold old credentials.
fn config_without_secrets(machine: &Machine) -> Result<String> {
    let mut file = machine.config.clone();
    if let Some(s3) = &mut file.backup.s3 {
        for credential in [&mut s3.access_key_id, &mut s3.secret_access_key].into_iter().flatten() {
            *credential = redaction::REDACTED.into();
        }
    }
    for arg in file.args.lists_mut().into_iter().flatten().filter(|arg| redaction::secret_of_arg(arg).is_some()) {
        *arg = format!("{}={}", args::split(arg).0, redaction::REDACTED);
    }
    file.to_yaml()
}

/// No log should hold these; a server's error message might.
fn known_secrets(machine: &Machine) -> Result<Vec<String>> {
    let config = &machine.config;
    let mut secrets = vec![machine.installation.join_id.clone()];
    secrets.extend(Keys::load(machine).map(|keys| keys.sealing_key));
    if let Some(s3) = &config.backup.s3 {
        secrets.extend(s3.access_key_id.clone());
        secrets.extend(s3.secret_access_key.clone());
    }

    for arg in config.args.of_master().chain(&config.args.node) {
        secrets.extend(redaction::secret_of_arg(arg).map(String::from));
    }

    let credentials =
        bucket::aws_variables()?.into_iter().filter(|(name, _)| name.contains("KEY") || name.contains("TOKEN"));
    secrets.extend(credentials.map(|(_, value)| value));
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn the_configuration_loses_its_credentials_and_nothing_else() {
        let (_dir, machine) = testing::machine(
            "backup: {s3: {url: 's3://b', accessKeyID: x!1, secretAccessKey: x!2}}\nargs: {node: [token=x!3, max-pods=9]}",
        );
        let text = config_without_secrets(&machine).unwrap();
        assert!(!text.contains("x!") && text.contains("s3://b") && text.contains("max-pods=9"), "{text}");
    }
}
