//! Checks that the files of the workspace's other crates do not import each other in circles.

use super::{circles, imports};
use crate::{Faults, GENERATED, Source, read, test_modules, tracked};
use std::path::{Path, PathBuf};

/// The directories that contain the root file of a crate. A crate comes before one whose directory contains it.
const CRATES: &[&str] = &["bench/src/", "cli/src/", "etcd/src/program/", "etcd/src/"];

#[test]
fn the_bench_cli_and_etcd_crates_have_no_import_cycles() {
    let mut faults = Faults::default();
    for dir in CRATES {
        let imports = imports(&sources(dir));
        assert!(imports.values().any(|it| !it.is_empty()), "no imports are found in {dir}");
        for circle in circles(&imports) {
            for file in &circle {
                let others: Vec<&String> = imports[file].intersection(&circle).collect();
                let what = format!("a circle of {} files: it imports {others:?}", circle.len());
                faults.add(&format!("{dir}{file}"), 1, what);
            }
        }
    }
    faults.check();
}

/// The files of a crate, with paths that begin in its directory.
fn sources(dir: &str) -> Vec<Source> {
    let is_of_crate = |path: &String| {
        let is_written = path.ends_with(".rs") && !path.starts_with(GENERATED);
        is_written && CRATES.iter().find(|it| path.starts_with(**it)) == Some(&dir)
    };
    let paths = tracked().into_iter().filter(is_of_crate);
    let texts: Vec<(String, String)> =
        paths.map(|path| (path[dir.len()..].to_owned(), read(&path))).collect();
    let tests: Vec<PathBuf> =
        texts.iter().flat_map(|(path, text)| test_modules(Path::new(path), text)).collect();
    let source = |(path, text): (String, String)| {
        let is_test = tests.iter().any(|it| Path::new(&path).with_extension("").starts_with(it));
        Source { module: String::new(), path, text, is_test }
    };
    texts.into_iter().map(source).collect()
}
