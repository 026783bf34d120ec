//! A member on loopback, and commands of other users of the machine.

use crate::kit::{Running, copy_environment, quorate, run};
use quorate_test_kit::{SECRET, free_address, needs};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use tempfile::TempDir;

const ROOT: u32 = 0;
const OWNER: u32 = 4242;
const OTHER: u32 = 4243;
const NOBODY: u32 = 65_534;
const REFUSAL: &str = "admits only its own user and root";

/// A directory that all users may write, with a copy of the command that they may run.
struct Host {
    dir: TempDir,
    address: String,
}

impl Host {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
        // A copy by this process could be open in the child of another test, and so not be run.
        run(Command::new("cp").arg(env!("CARGO_BIN_EXE_quorate")).arg(dir.path())).ok();
        Self { dir, address: free_address() }
    }

    fn command(&self, user: u32, line: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.arg(format!("--reuid={user}")).args(line.split(' ')).current_dir(&self.dir);
        copy_environment(&quorate(&[]), &mut command);
        command.env("QUORATE_ENDPOINTS", &self.address).env("QUORATE_LISTEN", &self.address);
        command.env("QUORATE_TIMEOUT", "30s");
        command
    }

    fn serve(&self, user: u32, variables: &[(&str, &str)]) -> Running {
        let mut command = self.command(user, &format!("./quorate serve --solo --data-dir {user}"));
        let member = Running::start(command.envs(variables.iter().copied()));
        member.stderr_line("serves requests");
        member
    }
}

#[needs(root)]
#[test]
fn a_member_without_a_secret_admits_only_its_own_user_and_root() {
    let host = Host::new();
    for owner in [OWNER, NOBODY] {
        let member = host.serve(owner, &[]);
        run(&mut host.command(owner, "./quorate put key value")).ok();
        for line in ["./quorate get key", "./quorate delete key", "./quorate status"] {
            run(&mut host.command(OTHER, line)).exits(6, REFUSAL);
        }
        member.stderr_line("a caller is refused");
        assert_eq!(
            run(&mut host.command(ROOT, "./quorate get key --value-only")).ok().stdout,
            "value"
        );
    }
}

#[needs(root)]
#[test]
fn a_secret_or_plaintext_admits_other_users() {
    let host = Host::new();
    let member = host.serve(OWNER, &[("QUORATE_PLAINTEXT", "true")]);
    run(&mut host.command(OTHER, "./quorate put key value")).ok();
    drop(member);
    let _member = host.serve(OWNER, &[("QUORATE_SECRET", SECRET)]);
    run(host.command(OTHER, "./quorate get key").env("QUORATE_SECRET", SECRET)).ok();
}

#[needs(root, mount_namespaces)]
#[test]
fn a_member_in_a_user_namespace_tells_its_user_from_others_or_does_not_start() {
    let host = Host::new();
    let serve = |user| format!("unshare --map-user={user} ./quorate serve --solo --data-dir data");
    run(&mut host.command(OWNER, &serve(NOBODY))).exits(2, "all users outside of it");
    let member = Running::start(&mut host.command(OWNER, &serve(ROOT)));
    member.stderr_line("serves requests");
    run(&mut host.command(OWNER, "./quorate put key value")).ok();
    run(&mut host.command(OTHER, "./quorate get key")).exits(6, REFUSAL);
}
