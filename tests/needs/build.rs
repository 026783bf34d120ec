//! Finds out which of the programs and facilities that tests need are on this machine.
//!
//! Each run of this script makes cargo compile all tests again. So it asks for another run only
//! when the result may change.

#[path = "../kit/src/programs.rs"]
mod programs;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The name in `#[needs]`, the words in the reason of an ignored test, and the check.
type Need = (&'static str, &'static str, fn() -> bool);

const NEEDS: [Need; 14] = [
    ("bash", "bash", || is_on_path("bash")),
    ("chromium", "Chromium on PATH or in CHROMIUM", || programs::chromium().is_some()),
    ("curl", "curl", || is_on_path("curl")),
    ("etcd", "etcd on PATH or in ETCD_BIN", || programs::etcd().is_some()),
    ("etcdctl", "etcdctl", || is_on_path("etcdctl")),
    ("mount_namespaces", "the right to mount in a user namespace", || succeeds(MOUNT)),
    ("network_namespaces", "iproute2 and IPv6 in a user namespace", || succeeds(NETWORK)),
    ("openssl", "openssl", || is_on_path("openssl")),
    ("pgbouncer", "PgBouncer", || programs::pgbouncer().is_some()),
    ("postgres", "PostgreSQL from Debian or in POSTGRES_BIN", || programs::postgres().is_some()),
    ("prometheus", "Prometheus", || is_on_path("prometheus")),
    ("promtool", "promtool", || is_on_path("promtool")),
    ("root", "root on Linux, to act as other users", || succeeds("setpriv --reuid 4242 true")),
    // The `script` of macOS has other options, and refuses this one.
    ("script", "util-linux's script", || succeeds("script --version")),
];

/// Only the new namespace sees this mount.
const MOUNT: &str = "unshare --map-root-user --mount mount -t tmpfs none .";
const NETWORK: &str = "unshare --map-root-user --net --mount sh -ec \
    'ip link add v0 type veth peer name v1; ip addr add 2001:db8::2/64 dev v0'";

/// The variables that the checks read.
const VARIABLES: [&str; 4] = ["PATH", "CHROMIUM", "ETCD_BIN", "POSTGRES_BIN"];
/// Where package managers put programs. Cargo searches a watched directory recursively before each
/// build, so this is not all of `PATH`, which under WSL includes the system directory of Windows.
const INSTALL_DIRECTORIES: [&str; 4] =
    ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/opt/homebrew/bin"];

fn main() {
    let is_required = env::var_os("REQUIRE_TOOLS").is_some();
    let mut table = String::new();
    let mut lacks_any = false;
    for (name, words, is_present) in NEEDS {
        let is_missing = !is_required && !is_present();
        lacks_any |= is_missing;
        table += &format!("{name}={}\n", if is_missing { words } else { "" });
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    fs::write(out.join("needs"), table).expect("OUT_DIR is writable");

    if is_required || lacks_any {
        println!("cargo::rerun-if-env-changed=REQUIRE_TOOLS");
    }
    if !is_required {
        for variable in VARIABLES {
            println!("cargo::rerun-if-env-changed={variable}");
        }
    }
    if lacks_any {
        // For cargo, a directory that does not exist has changed at each build.
        for directory in INSTALL_DIRECTORIES.iter().filter(|path| Path::new(path).is_dir()) {
            println!("cargo::rerun-if-changed={directory}");
        }
    }
}

fn is_on_path(program: &str) -> bool {
    programs::on_path(program).is_some()
}

fn succeeds(script: &str) -> bool {
    Command::new("sh").args(["-c", script]).output().is_ok_and(|output| output.status.success())
}
