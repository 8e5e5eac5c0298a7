//! `cargo xtask`: the developer commands that build, test, lint and measure, and run the reference cluster.

#![forbid(unsafe_code)]

mod aws;
mod bench;
mod build;
mod chaos;
mod clients;
mod cluster;
mod conformance;
mod dashboard;
mod dependency_tree;
mod dist;
mod docs;
mod exported;
mod failpoints;
mod first_build;
mod fuzz;
mod kubernetes_release;
mod lifecycle;
mod matrix;
mod parity;
mod profile;
mod release_check;
mod robustness;
mod rocksdb;
mod scenarios;
mod sim;
mod slow;
mod tests;
mod tidy;
mod vm;
mod wait;
mod years;

// Only so that the dependencies of this program get the features of all other builds.
use xebec_features as _;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};

use crate::build::{Need, Profile};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Xebec's developer commands")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Build `xebec` as it is shipped, and print where it is
    Build,
    /// Build `xebec` as it is shipped, and make a .deb, an RPM and a tarball of it, with an SBOM and checksums
    Dist(dist::Flags),
    /// Cross-compile for arm64, and under QEMU run a hollow cluster on a store that amd64 wrote
    Arm64(dist::arm64::Flags),
    /// Build, and start the reference cluster: three masters and two nodes, each in its own network namespace
    #[command(after_help = "--example: also run the guestbook, and print its address\n\
                      --hollow N: three masters and N hollow nodes on the loopback address instead; no root, no containers")]
    Up(Forwarded),
    /// Stop the cluster and delete everything it created on this machine, including its data
    Down(Forwarded),
    /// Add a worker node to the running cluster
    #[command(after_help = "--token TOKEN: a bootstrap token, as `up` and `xebec token create` print it")]
    Join(Forwarded),
    /// List, kill or start hosts of the running cluster
    #[command(after_help = "list | kill NAME [--host: a node with its containers] | start NAME")]
    Host(Forwarded),
    /// Run every test, real containers included, and list those that were skipped
    Test(tests::Flags),
    /// Run `cargo build`, `test`, `check` or `clippy` with what `up` and `test` have compiled
    #[command(after_help = "For example: cargo xtask cargo test -p xebec-controllers-core-internal statefulset")]
    Cargo(Forwarded),
    /// Run Kubernetes' conformance specs against a reference cluster of their own
    Conformance(conformance::Flags),
    /// Run third-party clients against Xebec: controller-runtime's specs, fabric8, and a DRA driver
    Clients(clients::Flags),
    /// Run the dashboard's browser tests against a reference cluster of their own
    Dashboard,
    /// Test the AWS provider against an emulator
    Aws,
    /// Run the example operator in a reference cluster of its own, and kill the masters under it
    Operator,
    /// Install a cluster on hosts made of namespaces, then replace a master, rotate all keys, and restore a backup
    Lifecycle,
    /// Install five such hosts at once from prepared files, change their configuration, and upgrade the nodes
    Fleet,
    #[command(flatten)]
    Scenario(scenarios::Scenario),
    /// Run what CI leaves out, and print one table; a second run resumes
    ReleaseCheck(release_check::Flags),
    /// Build the manual as a site, check its links, and print where it is
    Docs,
    /// Write docs/flags.md from the command line's definition
    Flags,
    /// Merge the newest Kubernetes release into the schema, and name each gate, field, resource and spec without a decision
    KubernetesRelease {
        /// Change no file, and also fail if the schema is out of date
        #[arg(long)]
        check: bool,
    },
    /// Serve the stand-in images; `conformance` starts this on each node
    #[command(hide = true)]
    ConformanceRegistry(conformance::registry::Flags),
    /// Join a node in a Debian virtual machine to a reference cluster of its own, and check it
    Vm(vm::Flags),
    /// Compare a component with its stock counterpart, on seeded scenarios
    Parity {
        #[command(subcommand)]
        component: parity::Component,
    },
    /// Simulate the store, or with `loops` the controllers and the scheduler, from seeds: deterministic, with faults
    #[command(after_help = "--seeds N --seed S --members 3|5 --steps MILLISECONDS --failpoint BUG --verbose\n\
                      loops --seeds N --seed S --families NAMES --failpoint BUG --verbose")]
    Sim(Forwarded),
    /// Fuzz the decoders and interpreters of untrusted input, guided by coverage
    #[command(after_help = "--target NAMES --seconds N --seed S | list | replay [--target NAME FILES]")]
    Fuzz(Forwarded),
    /// Check formatting, lints, dependencies, the layout, file sizes, and that no test sleeps
    Tidy {
        /// Only the project's own rules, without the formatter and the linters
        #[arg(long)]
        quick: bool,
    },
    /// Compare the locked crates with the RustSec database
    Advisories,
    /// Write a program that uses every Rust item that a release exports, for the compiler to keep that promise
    RecordExported(exported::Flags),
    /// Inject faults into a store or control plane under load, and check the clients' history; --failpoint BUG enables an
    /// injected bug, which the run should detect
    #[command(after_help = "--time 5m --seed S --faults NAMES --workload NAMES ...; all of them: -- --help")]
    Chaos(Forwarded),
    /// Inject each gray failure into one host, and compare the store with etcd; with --installed, judge the virtual IP
    #[command(after_help = "--faults NAMES --victim leader|follower --members N --jobs N --installed")]
    Matrix(Forwarded),
    /// Require that three installed masters start and serve on slow disks, long links and throttled CPUs
    Slow(slow::Flags),
    /// Let an installed cluster live through eleven years, and another be off for 400 days
    Years(years::Flags),
    /// Check the store under faults with the traffic and the validators of etcd's robustness tests
    Robustness(robustness::Flags),
    /// Inject each known bug into the store or the API server, and verify that chaos runs and simulations detect it
    #[command(alias = "mutations")]
    Failpoints {
        /// Only the short chaos runs
        #[arg(long)]
        quick: bool,
        /// Only this bug
        #[arg(long, value_name = "BUG")]
        only: Option<String>,
    },
    /// Take a new PGO profile of `xebec` under load, for `dist` builds
    Profile,
    /// Run a benchmark
    Bench {
        /// What to measure
        #[command(subcommand)]
        what: Bench,
    },
}

/// Arguments that are forwarded to another program. `--help` is handled here, so that it needs no build.
#[derive(Args)]
struct Forwarded {
    /// Arguments for the program that does the work
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

#[derive(Subcommand)]
enum Bench {
    /// The reference cluster: start-up, idle cost, a Deployment's pods, failover
    Cluster,
    /// The API server and the scheduler: the same workloads on stock Kubernetes and on Xebec, as a table of ratios
    #[command(after_help = "--groups pods,writes,watches,scheduling --hundreds-of-pods N --seconds N")]
    Apiserver(Forwarded),
    /// Three masters with hollow nodes and 30 pods on each: their cost beside stock Kubernetes, overload, failover, a soak
    #[command(
        after_help = "--nodes N (1000) --pods-per-node N (30) --phases pods,job,takeover,maintenance,overload,heartbeats,failover \
        --no-faults --against BINARY --turns N (1) --no-stock --stock-nodes N (100) --service-percent N (20) \
        --config-percent N (10) --idle-seconds N (120) --soak DURATION --soak-rate N (60)"
    )]
    Scale(Forwarded),
    /// The node agent beside a kubelet, kube-proxy and CoreDNS: pods, probes, scrapes, Services, DNS and a NetworkPolicy
    #[command(
        after_help = "--only pods,dns,policy,services --pods N (110) --services N (10000) --peers N (5000) --seconds N (60)"
    )]
    Node(Forwarded),
    /// What one careless tenant takes from a quiet one, on three masters with a memory cap
    #[command(after_help = "--phases NAMES --memory-mib N (4096) --large-objects N (500) --small-objects N (100000) \
        --informers N (1000) --seconds N (15) --nodes N (10)")]
    Neighbors(Forwarded),
    /// The time in which `xebec changes` finds one removed label among 200,000 changes
    Changes(bench::changes::Flags),
    /// The store's write gap after its leader is killed and after it loses power, beside another build's
    Failover(bench::failover::Flags),
    /// The store: the same workloads on three Xebec members and three etcd members, as a table of ratios
    Store {
        /// The etcd binary to compare with; without it only Xebec is measured
        #[arg(long, value_name = "PATH_TO_ETCD")]
        against: Option<std::path::PathBuf>,
        /// Further arguments for the load generator: `-- --rows put,list --clients 64 --seconds 5`
        #[arg(last = true)]
        options: Vec<String>,
    },
}

fn main() {
    if fuzz::is_compiler_wrapper() {
        fuzz::compile();
    }
    if let Err(error) = run(Arguments::parse()) {
        eprintln!("error: {error:#}");
        std::process::exit(1);
    }
}

fn run(arguments: Arguments) -> Result<()> {
    match arguments.command {
        Command::Build => {
            build::install_missing(Need::Build)?;
            println!("{}", build::xebec(Profile::Dist)?.display());
            Ok(())
        }
        Command::Dist(flags) => dist::run(&flags),
        Command::Arm64(flags) => dist::arm64::run(&flags),
        Command::Up(Forwarded { words }) => cluster::run("up", &words),
        Command::Down(Forwarded { words }) => cluster::run("down", &words),
        Command::Join(Forwarded { words }) => cluster::run("join", &words),
        Command::Host(Forwarded { words }) => cluster::run("host", &words),
        Command::Test(flags) => tests::run(&flags),
        Command::Cargo(Forwarded { words }) => build::forward(&words),
        Command::Conformance(flags) => conformance::run(&flags),
        Command::Clients(flags) => clients::run(&flags),
        Command::Dashboard => tests::dashboard(),
        Command::Aws => aws::test(),
        Command::Lifecycle => lifecycle::run(),
        Command::Fleet => lifecycle::fleet::run(),
        Command::Scenario(scenario) => scenario.run(),
        Command::ReleaseCheck(flags) => release_check::run(&flags),
        Command::Docs => docs::build(),
        Command::Flags => dist::write_flag_reference(),
        Command::KubernetesRelease { check } => kubernetes_release::run(check),
        Command::Operator => conformance::operator::run(),
        Command::ConformanceRegistry(flags) => conformance::registry::serve(&flags),
        Command::Vm(flags) => vm::run(&flags),
        Command::Parity { component } => parity::run(&component),
        Command::Sim(Forwarded { words }) => sim::run(&words),
        Command::Fuzz(Forwarded { words }) => fuzz::run(&words),
        Command::Tidy { quick } => tidy::run(quick),
        Command::Advisories => tidy::advisories::require(),
        Command::RecordExported(flags) => exported::record(flags),
        Command::Chaos(Forwarded { words }) => chaos::run(&words),
        Command::Matrix(Forwarded { words }) => matrix::run(&words),
        Command::Slow(flags) => slow::run(&flags),
        Command::Years(flags) => years::run(&flags),
        Command::Robustness(flags) => robustness::run(&flags),
        Command::Failpoints { quick, only } => {
            let extent = if quick { failpoints::Extent::Quick } else { failpoints::Extent::All };
            failpoints::run(extent, only.as_deref())
        }
        Command::Profile => profile::take(),
        Command::Bench { what: Bench::Cluster } => bench::cluster::run(),
        Command::Bench { what: Bench::Apiserver(Forwarded { words }) } => bench::control_plane::apiserver(&words),
        Command::Bench { what: Bench::Scale(Forwarded { words }) } => bench::control_plane::scale(&words),
        Command::Bench { what: Bench::Node(Forwarded { words }) } => parity::node::bench(&words),
        Command::Bench { what: Bench::Neighbors(Forwarded { words }) } => bench::control_plane::neighbors(&words),
        Command::Bench { what: Bench::Changes(flags) } => bench::changes::run(&flags),
        Command::Bench { what: Bench::Failover(flags) } => bench::failover::run(&flags),
        Command::Bench { what: Bench::Store { against, options } } => bench::store::run(against.as_deref(), &options),
    }
}
