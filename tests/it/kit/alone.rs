//! Runs a test in a process of its own, if it would kill or disturb other tests.

use std::process::Command;

const ALONE: &str = "QUORATE_TEST_ALONE";

/// Whether this process runs only one test.
pub(crate) fn is_started_alone() -> bool {
    std::env::var_os(ALONE).is_some()
}

/// Returns true in the process that only runs this test. Otherwise starts that process, checks that the test has passed
/// there, and returns false.
pub(crate) fn is_alone(test: &str) -> bool {
    if is_started_alone() {
        return true;
    }
    run(Command::new(std::env::current_exe().unwrap()).env(ALONE, "1"), test);
    false
}

/// The same, but the program `by` starts the process, with the arguments `with`.
pub(crate) fn is_alone_by(by: &str, with: &[&str], test: &str) -> bool {
    if is_started_alone() {
        return true;
    }
    let program = std::env::current_exe().unwrap();
    run(Command::new(by).args(with).arg(program).env(ALONE, "1"), test);
    false
}

/// Runs one test of this binary with `command`, which already ends with its path. Panics if the test fails.
#[track_caller]
pub(crate) fn run(command: &mut Command, test: &str) {
    command.args(["--exact", test, "--nocapture"]).env("RUST_BACKTRACE", "0");
    let output = command.output().unwrap();
    let said = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (out, noise) = (said(&output.stdout), said(&output.stderr));
    assert!(output.status.success(), "{}\n{out}\n{noise}", output.status);
    assert!(out.contains("1 passed"), "no test is named {test}:\n{out}");
    println!("{out}");
}
