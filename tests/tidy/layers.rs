//! Checks the order of the modules, and the order of the parts of `raft` and of `member`.

use crate::imports::imports;
use crate::names::names_after;
use crate::{Faults, read, sources, words};
use std::collections::BTreeMap;

/// For each module, the modules that it may import. Lower modules come first.
const MAY_NAME: &[(&str, &[&str])] = &[
    ("util", &[]), // every module may import it
    ("types", &[]),
    ("tuning", &["types", "sim"]), // every module may import it
    ("fault", &["sim"]),           // with its feature only
    ("error", &["types"]),
    ("logging", &[]),
    ("codec", &[]),
    ("api", &["types", "error", "codec", "fault"]),
    ("lmdb", &["error", "fault", "sim"]),
    ("wire", &["types", "error", "logging", "codec", "api", "fault", "sim"]),
    ("mvcc", &["types", "error", "codec", "api", "lmdb", "fault"]),
    // Of `lmdb`, the client uses only `process_id`.
    ("client", &["types", "error", "codec", "api", "wire", "fault", "lmdb"]),
    ("telemetry", &["types", "error", "api", "mvcc"]),
    (
        "raft",
        &[
            "types",
            "error",
            "logging",
            "codec",
            "api",
            "lmdb",
            "wire",
            "mvcc",
            "telemetry",
            "fault",
            "sim",
        ],
    ),
    (
        "member",
        &[
            "types",
            "error",
            "logging",
            "codec",
            "api",
            "lmdb",
            "wire",
            "mvcc",
            "telemetry",
            "raft",
            "fault",
            "sim",
        ],
    ),
    // Of `wire`, the anchor uses only the secrets.
    ("anchor", &["types", "error", "codec", "api", "wire", "mvcc", "fault"]),
    // Of `anchor`, a node uses only what its options need.
    (
        "node",
        &[
            "anchor",
            "types",
            "error",
            "logging",
            "codec",
            "api",
            "lmdb",
            "wire",
            "client",
            "telemetry",
            "raft",
            "member",
            "fault",
            "sim",
        ],
    ),
    (
        "replica",
        &[
            "anchor",
            "types",
            "error",
            "logging",
            "codec",
            "api",
            "lmdb",
            "wire",
            "mvcc",
            "client",
            "telemetry",
            "raft",
            "member",
            "node",
            "fault",
        ],
    ),
    ("recipes", &["types", "error", "client", "fault"]),
    // Of `lmdb` and `wire`, it uses only `panic_text` and `check_runtime`.
    (
        "app",
        &[
            "anchor", "types", "error", "logging", "lmdb", "wire", "client", "node", "replica",
            "recipes",
        ],
    ),
    ("admin", &["types", "error", "client", "node", "replica"]),
    ("auth", &["types", "error", "client", "node"]), // only exports
    (
        "testing",
        &["anchor", "types", "error", "lmdb", "client", "node", "replica", "recipes", "app"],
    ),
];

#[test]
fn modules_import_only_from_lower_layers() {
    let mut faults = Faults::default();
    for source in sources() {
        let Some((_, allowed)) = MAY_NAME.iter().find(|(name, _)| *name == source.module) else {
            faults.add(&source.path, 1, format!("`{}` has no layer here", source.module));
            continue;
        };
        for (line, code) in source.code() {
            for named in names_after(code, "crate::") {
                // Unit tests may start a test group or a replica, as applications do.
                let is_core = ["member", "raft"].contains(&source.module.as_str());
                let is_for_test = named == "testing" || (named == "replica" && !is_core);
                if named != source.module
                    && !(source.is_test && is_for_test)
                    && !["util", "tuning"].iter().chain(*allowed).any(|it| *it == named)
                {
                    let module = &source.module;
                    faults.add(&source.path, line, format!("`{module}` names crate::{named}"));
                }
            }
        }
    }
    faults.check();
}

/// The heading in `ARCHITECTURE.md` above the picture of the parts.
const PICTURE_HEADING: &str = "### The parts of `member` and `raft`";

/// The row of each part in that picture, by module and part. The top row has the number 0.
fn rows_of_parts(document: &str) -> BTreeMap<(&str, &str), usize> {
    let (_, section) = document.split_once(PICTURE_HEADING).expect("the heading exists");
    let picture = section.split("```").nth(1).expect("the section has a picture");
    let mut rows = BTreeMap::new();
    let mut module = "";
    for (row, line) in picture.lines().enumerate() {
        let [label, parts, _] = line.split('│').collect::<Vec<_>>()[..] else { continue };
        module = words(label).next().unwrap_or(module);
        rows.extend(words(parts).map(|part| ((module, part), row)));
    }
    rows
}

/// The module and the part of a file. `None` outside of `raft` and `member`.
fn part_of(path: &str) -> Option<(&str, &str)> {
    let mut names = path.trim_end_matches(".rs").split('/').skip(1);
    let module = names.next().filter(|it| ["raft", "member"].contains(it))?;
    Some((module, names.next()?))
}

#[test]
fn parts_of_raft_and_member_import_only_from_lower_rows_of_the_documented_picture() {
    let mut faults = Faults::default();
    let document = read("ARCHITECTURE.md");
    let rows = rows_of_parts(&document);
    let imports = imports(&sources());
    for (file, imported) in &imports {
        let Some(part) = part_of(file) else { continue };
        let Some(row) = rows.get(&part) else {
            faults.add(file, 1, format!("{part:?} is not in the picture in ARCHITECTURE.md"));
            continue;
        };
        for other in imported.iter().filter_map(|it| part_of(it)) {
            if other != part && rows.get(&other) <= Some(row) {
                faults.add(file, 1, format!("it imports {other:?}, which is not in a lower row"));
            }
        }
    }
    for part in rows.keys() {
        if !imports.keys().any(|file| part_of(file) == Some(*part)) {
            faults.add("ARCHITECTURE.md", 1, format!("there is no part {part:?}"));
        }
    }
    faults.check();
}
