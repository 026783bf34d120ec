//! Records list-append histories of real processes under faults, and has the crate `adya` judge them
//! for strict serializability. `tests/histories/README.md` explains the method.
//!
//! The program starts itself once for each scenario, as process 1 of new namespaces. So the
//! scenario's processes, mounts and firewall rules end with it, however it ends.

mod disk;
mod faults;
mod group;
mod history;
mod network;
mod process;
mod scenario;
mod system;
mod workload;

use clap::Parser;
use quorate_test_kit::ChildProcess;
use scenario::Plan;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// Runs transactions under faults, and checks that they are strictly serializable. Needs root,
/// iproute2, nftables, e2fsprogs, loop devices and PostgreSQL.
#[derive(Parser)]
struct Arguments {
    /// Each is SCENARIO:FAULTS:TRANSACTIONS, and all run side by side. The scenarios are fixed,
    /// anchor, lost-replicas, stale-reads and unchecked-writes
    #[arg(required = true)]
    plans: Vec<Plan>,
    /// The program quorate-histories-process
    #[arg(long)]
    process: PathBuf,
    /// Each scenario replaces the directory of its name in here, with its history and its logs
    #[arg(long)]
    out: PathBuf,
    /// Pass only if the checker finds an anomaly, because the program has a known defect
    #[arg(long)]
    expect_anomaly: bool,
    /// Chooses the faults and their order [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// The parent's network namespace
    #[arg(long, hide = true)]
    outside: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let has_passed = match &arguments.outside {
        None => run_all(&arguments),
        Some(outside) => run_inside(&arguments, outside),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_all(arguments: &Arguments) -> bool {
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u32(..).into());
    println!("seed {seed}");
    let scratch = tempfile::tempdir().expect("a temporary directory can be made");
    let start = |plan: &Plan| {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.arg(env::current_exe().expect("this program has a path")).arg(plan.to_string());
        command.arg("--process").arg(&arguments.process).arg("--out").arg(&arguments.out);
        command.args(["--seed", &seed.to_string(), "--outside"]).arg(network_namespace());
        command.args(arguments.expect_anomaly.then_some("--expect-anomaly"));
        ChildProcess::spawn(command.env("TMPDIR", scratch.path()))
    };
    let children: Vec<ChildProcess> = arguments.plans.iter().map(start).collect();
    let mut has_passed = true;
    for (plan, mut child) in arguments.plans.iter().zip(children) {
        if !child.wait().expect("it is a child").success() {
            eprintln!("FAILED: {plan}. See {}", plan.directory_in(&arguments.out).display());
            has_passed = false;
        }
    }
    has_passed
}

#[tokio::main(worker_threads = 1)]
async fn run_inside(arguments: &Arguments, outside: &Path) -> bool {
    let is_isolated = std::process::id() == 1 && network_namespace() != outside;
    assert!(is_isolated, "this is not a namespace of its own");
    // `ip netns` keeps its names in /run. The images of the disks and the database are in memory,
    // so that other tests on the machine's disk cannot slow them down.
    for directory in [Path::new("/run"), &env::temp_dir()] {
        system::run(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(directory));
    }
    let plan = &arguments.plans[0];
    let out = plan.directory_in(&arguments.out);
    if out.exists() {
        fs::remove_dir_all(&out).expect("the last run's files can be removed");
    }
    fs::create_dir_all(&out).expect("the directory can be made");
    fastrand::seed(arguments.seed.expect("the parent passes the seed"));
    plan.run(&arguments.process, &out, arguments.expect_anomaly).await
}

fn network_namespace() -> PathBuf {
    fs::read_link("/proc/self/ns/net").expect("this is Linux")
}
