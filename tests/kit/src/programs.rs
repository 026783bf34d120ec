//! Where the programs of other projects are.
//!
//! `tests/needs/build.rs` includes this file, so that it ignores a test exactly if the test would
//! not find its program. A variable is trusted: with a wrong path in it, the test fails.

use std::env;
use std::path::{Path, PathBuf};

/// The directory of PostgreSQL's programs: that in `POSTGRES_BIN`, or else that of Debian's package.
pub fn postgres() -> Option<PathBuf> {
    named_by("POSTGRES_BIN").or_else(|| {
        let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        let directories = versions.map(|version| version.path().join("bin"));
        directories.filter(|directory| directory.join("initdb").exists()).max()
    })
}

pub fn pgbouncer() -> Option<PathBuf> {
    // Debian installs it there, and only root has that directory on `PATH`.
    let of_debian = Path::new("/usr/sbin/pgbouncer");
    on_path("pgbouncer").or_else(|| of_debian.is_file().then(|| of_debian.to_owned()))
}

pub fn etcd() -> Option<PathBuf> {
    named_by("ETCD_BIN").or_else(|| on_path("etcd"))
}

pub fn chromium() -> Option<PathBuf> {
    named_by("CHROMIUM").or_else(|| on_path("chromium")).or_else(|| on_path("chromium-browser"))
}

pub fn on_path(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|directory| directory.join(program)).find(|file| file.is_file())
}

fn named_by(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}
