//! Checks the repository by its text: which module imports which, where each dependency is used, what the state machine
//! must not use, and whether documents and scripts agree with the code.
//!
//! `ARCHITECTURE.md` explains the modules.

mod dependencies;
mod imports;
mod layers;
mod mutants;
mod names;
mod vocabulary;

use dependencies::LIVES_IN;
use names::*;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Dependencies whose types must not be part of the public API.
const HIDDEN: &[&str] = &[
    "bincode",
    "croner",
    "heed",
    "immutable_chunkmap",
    "jiff",
    "openraft",
    "openraft_rt",
    "openraft_rt_tokio",
    "ring",
    "tarpc",
    "tokio_rustls",
    "tower",
    "webpki",
];

/// The exception: it implements a trait of `tower` for applications that use it.
const SHOWS_TOWER: &str = "src/recipes/registry/discover.rs";

/// Files that import each other. This list only gets shorter, and no circle has more than [`CIRCLE_MAX`] files.
const CIRCLES: &[&[&str]] = &[
    &["src/raft/log/mod.rs", "src/raft/log/writer.rs"],
    &["src/raft/state/mod.rs", "src/raft/state/threads/mod.rs"],
];
const CIRCLE_MAX: usize = 3;

/// Types that are visible beyond their file and share a name with another one. This list only gets shorter.
const SAME_NAME: &[&str] = &[];

/// Names that the state machine must not use: its results would depend on more than the command and the state.
const NOT_IN_CORE: &[&str] = &[
    "tokio",
    "async",
    "await",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "RandomState",
    "getrandom",
    "rand",
    "thread",
    "spawn",
    "env::var",
];

/// The files that make the decisions of a replica, and names that they must not use.
const DECIDES_FOR_REPLICA: &[&str] = &[
    "src/replica/machine/",
    "src/replica/probe.rs",
    "src/anchor/rules/mod.rs",
    "src/anchor/joiners.rs",
];
const NOT_IN_MACHINE: &[&str] = &["async", "await", "wall_clock", "SystemTime", "tracing", "fs"];

/// The file that decides on the retries of a client, and the names that it must not use besides [`NOT_IN_MACHINE`].
const DECIDES_ON_RETRIES: &str = "src/client/sender/retry.rs";
const NOT_IN_RETRIES: &[&str] = &["tokio", "Instant", "elapsed", "logging", "RequestSender"];

/// openraft counts an entry as applied when it hands it over, and the apply thread may not have reached it. Reads that
/// rely on these names could miss a write.
const NOT_OPENRAFTS_WORD: &[&str] = &[
    "ensure_linearizable",
    "await_ready",
    "last_applied",
    "applied_index_at_least",
    "wait_for_recovery",
];

/// The only file that may be `unsafe`.
const UNSAFE: &str = "src/lmdb/mod.rs";

/// The tooling of tests, benchmarks and fuzzers. It may import any module.
const TOOLING: &str = "src/tooling";

/// Inputs of the fuzzers, archives and pictures, which are not text.
const NO_TEXT: &str = "tests/corpus/";
const ARCHIVE: &str = ".tar.br";
const PICTURE: &str = ".png";
/// What `make generate ONLY=etcd-messages` writes.
const GENERATED: &str = "etcd/src/generated/";

/// Paths of single machines, and marks of unfinished work. They are split, so that this file passes its own test.
const MACHINE_PATHS: &[&str] = &[
    concat!("/ho", "me/"),
    concat!("/ro", "ot/"),
    concat!("/tm", "p/"),
    concat!("/wo", "rk/"),
    concat!("/Us", "ers/"),
    concat!("/var/fol", "ders/"),
    concat!("C:", "\\"),
];
const UNFINISHED: &[&str] =
    &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("MER", "GE:")];

#[test]
fn files_have_no_import_cycles_except_the_listed_ones() {
    let mut faults = Faults::default();
    let imports = imports::imports(&sources());
    let raft = &imports["src/raft/mod.rs"];
    assert!(!raft.is_empty(), "imports are not found any more");
    let circles = imports::circles(&imports);
    for circle in &circles {
        let files: Vec<&str> = circle.iter().map(String::as_str).collect();
        if files.len() > CIRCLE_MAX || !CIRCLES.contains(&&files[..]) {
            for file in circle {
                let tie: Vec<&String> = imports[file].intersection(circle).collect();
                faults.add(
                    file,
                    1,
                    format!("a circle of {} files: it imports {tie:?}", circle.len()),
                );
            }
        }
    }
    for listed in CIRCLES {
        if !circles.iter().any(|it| it.iter().eq(listed.iter())) {
            faults.add(
                "tests/tidy/main.rs",
                1,
                format!("{listed:?} is no circle: take it off the list"),
            );
        }
    }
    faults.check();
}

#[test]
fn no_two_visible_types_share_a_name_except_the_listed_ones() {
    let mut faults = Faults::default();
    let mut named: BTreeMap<String, Vec<(String, usize)>> = BTreeMap::new();
    for source in sources() {
        for (line, code) in source.product() {
            let words: Vec<&str> = words(code).collect();
            let is_visible = code.starts_with("pub");
            let kind = words.iter().position(|it| ["struct", "enum", "trait", "type"].contains(it));
            if let Some(name) = kind.filter(|_| is_visible).and_then(|at| words.get(at + 1)) {
                named.entry((*name).to_owned()).or_default().push((source.path.clone(), line));
            }
        }
    }
    for (name, places) in &named {
        if places.len() > 1 && !SAME_NAME.contains(&&**name) {
            for (path, line) in places {
                faults.add(path, *line, format!("there is another `{name}`"));
            }
        }
    }
    for name in SAME_NAME {
        if named.get(*name).is_none_or(|places| places.len() < 2) {
            faults.add(
                "tests/tidy/main.rs",
                1,
                format!("`{name}` is one type: take it off the list"),
            );
        }
    }
    faults.check();
}

#[test]
fn each_dependency_is_used_only_in_the_modules_listed_for_it() {
    let mut faults = Faults::default();
    for dependency in dependencies() {
        if !LIVES_IN.iter().any(|(name, _)| *name == dependency) {
            faults.add("Cargo.toml", 1, format!("{dependency} has no entry in tests/tidy/main.rs"));
        }
    }
    for source in sources() {
        for (line, code) in source.code() {
            for (dependency, homes) in LIVES_IN {
                if names_crate(code, dependency) && !homes.contains(&source.module.as_str()) {
                    faults.add(&source.path, line, format!("{dependency} must not be used here"));
                }
            }
        }
    }
    faults.check();
}

#[test]
fn no_public_signature_exposes_a_type_of_an_internal_dependency() {
    let sources = sources();
    let public_types: BTreeSet<String> = sources
        .iter()
        .flat_map(|source| source.product())
        .filter_map(|(_, code)| {
            let code = code.trim_start();
            let rest =
                code.strip_prefix("pub struct ").or_else(|| code.strip_prefix("pub enum "))?;
            words(rest).next().map(str::to_owned)
        })
        .collect();
    assert!(public_types.contains("Client"), "the public types are not found any more");
    let mut faults = Faults::default();
    for source in sources.iter().filter(|source| source.path != SHOWS_TOWER) {
        let hidden = source.imports_of(HIDDEN);
        let shows = |signature: &str| {
            let named = words(signature).find(|word| hidden.contains(*word)).map(str::to_owned);
            named.or_else(|| {
                HIDDEN.iter().find(|it| names_crate(signature, it)).map(|it| (*it).into())
            })
        };
        for (line, signature) in source.signatures() {
            let is_public = signature.starts_with("pub ");
            let implements = signature.starts_with("impl")
                && signature.split_once(" for ").is_some_and(|(_, of)| {
                    words(of).next().is_some_and(|of| public_types.contains(of))
                });
            if (is_public || implements)
                && let Some(name) = shows(&signature)
            {
                faults.add(&source.path, line, format!("`{name}` in a public signature"));
            }
        }
    }
    faults.check();
}

#[test]
fn the_state_machine_depends_only_on_the_command_and_the_state() {
    let mut faults = Faults::default();
    for source in sources().iter().filter(|source| source.module == "mvcc" && !source.is_test) {
        for (line, code) in source.product() {
            for word in NOT_IN_CORE.iter().filter(|word| contains_word(code, word)) {
                faults.add(&source.path, line, format!("`{word}` in the state machine"));
            }
        }
    }
    faults.check();
}

#[test]
fn the_machine_of_a_replica_has_no_clock_and_its_driver_reads_it_in_one_place() {
    let mut faults = Faults::default();
    let mut reads = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test) {
        let decides = DECIDES_FOR_REPLICA.iter().any(|path| source.path.starts_with(path));
        for (line, code) in source.product() {
            let reads_clock = ["Instant::now", ".elapsed()"].iter().any(|call| code.contains(call));
            if reads_clock && source.path.starts_with("src/replica/driver/") {
                reads.push(format!("{}:{line}", source.path));
            }
            let has_effects = NOT_IN_MACHINE.iter().any(|word| contains_word(code, word));
            if decides && (reads_clock || has_effects) {
                faults.add(&source.path, line, "a clock or I/O: leave that to the driver".into());
            }
        }
    }
    faults.check();
    assert_eq!(reads.len(), 1, "the driver reads the clock only in `now`: {reads:?}");
}

#[test]
fn the_decisions_on_retries_have_no_async_code_no_clock_and_no_logging() {
    let mut faults = Faults::default();
    let sources = sources();
    let source = sources.iter().find(|source| source.path == DECIDES_ON_RETRIES);
    for (line, code) in source.expect("the file exists").product() {
        for word in NOT_IN_MACHINE.iter().chain(NOT_IN_RETRIES) {
            if contains_word(code, word) {
                faults.add(DECIDES_ON_RETRIES, line, format!("`{word}`: leave that to the sender"));
            }
        }
    }
    faults.check();
}

#[test]
fn openrafts_applied_index_is_not_used() {
    let mut faults = Faults::default();
    for source in sources().iter().filter(|source| ["raft", "member"].contains(&&*source.module)) {
        for (line, code) in source.product() {
            for word in NOT_OPENRAFTS_WORD.iter().filter(|word| contains_word(code, word)) {
                faults.add(&source.path, line, format!("`{word}`: ask raft/state"));
            }
        }
    }
    faults.check();
}

#[test]
fn non_test_code_has_no_unwrap_and_only_one_file_has_unsafe_code() {
    let mut faults = Faults::default();
    for source in sources() {
        for (line, code) in source.product() {
            if code.contains(".unwrap()") || code.contains(".unwrap_err()") {
                faults.add(&source.path, line, "an unwrap outside of tests".into());
            }
        }
        for (line, code) in source.code() {
            if contains_word(code, "unsafe") && source.path != UNSAFE {
                faults.add(&source.path, line, format!("unsafe outside of {UNSAFE}"));
            }
        }
    }
    faults.check();
}

#[test]
fn files_begin_with_a_description() {
    let mut faults = Faults::default();
    for source in sources() {
        if !source.text.starts_with("//! ") {
            faults.add(&source.path, 1, "it does not begin with //!".into());
        }
    }
    faults.check();
}

#[test]
fn files_have_no_machine_specific_paths_and_no_markers_of_unfinished_work() {
    let mut faults = Faults::default();
    for path in tracked().into_iter().filter(|path| is_text(path)) {
        for (line, text) in numbered(&read(&path)) {
            for place in MACHINE_PATHS {
                let own = |at: usize| {
                    let before = text[..at].chars().next_back();
                    !before.is_some_and(|it| it.is_alphanumeric() || "._-/".contains(it))
                };
                if text.match_indices(place).any(|(at, _)| own(at)) {
                    faults.add(&path, line, format!("{place} is a directory of some machine"));
                }
            }
            for word in UNFINISHED.iter().filter(|word| contains_word(text, word)) {
                faults.add(&path, line, format!("{word}: finish it, or open an issue for it"));
            }
        }
    }
    faults.check();
}

#[test]
fn readme_makefile_and_ci_run_the_same_commands() {
    let (makefile, readme) = (read("Makefile"), read("README.md"));
    let parts = ["lints", "test", "run-examples"];
    let rule = format!("\nverify: {}\n", parts.join(" "));
    assert!(makefile.contains(&rule), "`make verify` has other parts");
    let recipe = parts.into_iter().flat_map(|part| {
        let rest = makefile.split_once(&format!("\n{part}:\n")).expect("the part is a target").1;
        rest.lines().take_while(|line| line.starts_with('\t'))
    });
    let commands: Vec<&str> =
        recipe.map(|line| line.trim().trim_start_matches("$(TIMED) ")).collect();
    let is_test = |it: &&&str| it.starts_with("cargo test") && !it.ends_with("--no-run");
    let tests: Vec<&&str> = commands.iter().filter(is_test).collect();
    assert_eq!(tests.len(), 1, "`make verify` runs the tests once: {commands:?}");
    let commands_of_readme: Vec<&str> =
        readme.lines().map(|line| line.split('#').next().unwrap_or("").trim()).collect();
    assert!(commands_of_readme.contains(tests[0]), "README.md does not say `{}`", tests[0]);
    let writes = ["--fix", "cargo update", "cargo fix"];
    for command in &commands {
        assert!(!writes.iter().any(|it| command.contains(it)), "`make verify` writes: {command}");
        assert!(!command.contains("fmt") || command.contains("--check"), "it writes: {command}");
    }

    let ci = read(".ci/run");
    for part in parts {
        let mut code = ci.lines().filter(|line| !line.starts_with('#'));
        assert!(code.any(|it| it.contains(&format!("make {part}"))), ".ci/run leaves out {part}");
    }
    assert!(ci.contains("set -euo pipefail"), ".ci/run goes on after a failure");

    for command in commands_of_readme {
        if let Some(arguments) = command.strip_prefix("cargo run -p ") {
            let package = arguments.split(' ').next().unwrap_or_default();
            let is_named = read("examples/demo/Cargo.toml").contains(&format!("\"{package}\""));
            assert!(is_named, "README.md runs {package}, which does not exist");
        }
    }
}

#[test]
fn documents_name_files_that_exist() {
    let mut faults = Faults::default();
    let pages = tracked().into_iter().filter(|it| it.starts_with("docs/") && it.ends_with(".md"));
    let documents = ["README.md", "ARCHITECTURE.md", "DESIGN.md", "CONTRIBUTING.md", "SECURITY.md"];
    for document in documents.map(str::to_owned).into_iter().chain(pages) {
        let is_in_rustdoc = read("src/manual.rs").contains(&format!("\"{document}\""))
            || document == "docs/SUMMARY.md";
        assert!(is_in_rustdoc, "src/manual.rs lacks {document}, so its programs are not tested");
        let beside = root().join(&document).parent().expect("it is a file").to_owned();
        for (line, text) in numbered(&read(&document)) {
            for word in text.split('`').skip(1).step_by(2) {
                let is_path = word.ends_with(".rs") || word.starts_with("src/");
                let exists = |dir: &str| root().join(dir).join(word).exists();
                if is_path && !word.contains(' ') && !exists("") && !exists("src") {
                    faults.add(&document, line, format!("there is no {word}"));
                }
            }
            let defined = text.strip_prefix('[').and_then(|text| text.split_once("]: "));
            let inline = text.split("](").skip(1).filter_map(|link| link.split(')').next());
            for target in inline.chain(defined.map(|(_, target)| target)) {
                let is_file = !target.starts_with("http") && !target.starts_with('#');
                if is_file && !beside.join(target.split('#').next().unwrap_or("")).exists() {
                    faults.add(&document, line, format!("there is no {target}"));
                }
            }
        }
    }
    faults.check();
}

#[test]
fn the_documented_limits_and_versions_match_the_code() {
    let (readme, page) = (read("README.md"), read("docs/limits.md"));
    let limits = read("src/types/limits.rs");
    let mut seen = 0;
    let constants = limits.lines().filter_map(|line| line.trim().strip_prefix("pub const "));
    for line in constants.filter(|line| line.starts_with(char::is_uppercase)) {
        let (name, rest) = line.split_once(':').expect("a constant has a type");
        let (_, value) = rest.split_once('=').expect("a constant has a value");
        let value = value.replace("THOUSAND as u64", "1000").replace("THOUSAND", "1000");
        let factors = value.split(|c: char| !c.is_ascii_digit()).filter(|it| !it.is_empty());
        let value: u64 = factors.map(|it| it.parse::<u64>().expect("digits")).product();
        let row = page.lines().find(|line| line.contains(&format!("`{name}`")));
        let row = row.unwrap_or_else(|| panic!("docs/limits.md has no row for {name}"));
        let cells: Vec<&str> = row.split(['|', ' ']).collect();
        assert!(cells.contains(&&*thousands(value)), "{name} is {}: {row}", thousands(value));
        seen += 1;
    }
    assert!(seen >= 12, "the limits are not found any more");

    let manifest = read("Cargo.toml");
    let field = |name: &str| {
        let line = manifest.lines().find_map(|line| line.strip_prefix(&format!("{name} = \"")));
        line.and_then(|rest| rest.split('"').next()).expect("the manifest has the field")
    };
    let (version, rust) = (field("version"), field("rust-version"));
    let short = version.rsplit_once('.').expect("a version has three parts").0;
    assert!(readme.contains(&format!("Status: {short}.")), "the status is not of {version}");
    assert!(readme.contains(&format!("Rust {rust} ")), "the oldest Rust is {rust}");
}

/// All faults that a test has found, so that one run shows them all.
#[derive(Default)]
struct Faults(Vec<String>);

impl Faults {
    fn add(&mut self, path: &str, line: usize, mut what: String) {
        what.insert_str(0, &format!("{path}:{line}: "));
        self.0.push(what);
    }

    fn check(self) {
        assert!(self.0.is_empty(), "\n{}", self.0.join("\n"));
    }
}

/// A file of the product: below `src/`, except `lib.rs`, `manual.rs` and the tooling of tests.
struct Source {
    /// The top-level module that it is in.
    module: String,
    /// From the root of the repository.
    path: String,
    text: String,
    /// Whether it is compiled for tests only.
    is_test: bool,
}

impl Source {
    /// The lines without comments, numbered from one.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        numbered(&self.text).filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// The lines of code that are compiled without tests.
    fn product(&self) -> Vec<(usize, &str)> {
        let mut lines = Vec::new();
        let mut code = self.code();
        while let Some((number, line)) = code.next() {
            if self.is_test {
                continue;
            }
            if line.trim() != "#[cfg(test)]" {
                lines.push((number, line));
                continue;
            }
            // The item ends where it began, with a brace or at once.
            let indent = line.len() - line.trim_start().len();
            let end = format!("{}}}", " ".repeat(indent));
            for (_, line) in code.by_ref() {
                let is_attribute = line.trim_start().starts_with("#[");
                let is_short = line.ends_with([';', ',']) && !line.starts_with(&end);
                let of_item = line.len() - line.trim_start().len() == indent;
                if line.starts_with(&end) || (of_item && is_short && !is_attribute) {
                    break;
                }
            }
        }
        lines
    }

    /// The beginnings of items and functions, each up to its body, in one line.
    fn signatures(&self) -> Vec<(usize, String)> {
        let mut found: Vec<(usize, String)> = Vec::new();
        let mut open = false;
        for (number, line) in self.product() {
            let line = line.trim();
            if open {
                let (_, signature) = found.last_mut().expect("one is open");
                signature.push(' ');
                signature.push_str(line);
            } else if line.starts_with("pub ") || line.starts_with("impl") {
                found.push((number, line.to_owned()));
            } else {
                continue;
            }
            let (_, signature) = found.last().expect("one was begun");
            let in_parentheses = signature.matches('(').count() > signature.matches(')').count();
            open = in_parentheses || !line.ends_with(['{', '}', ';', ',']);
        }
        found
    }

    /// The names that the file imports from some crates.
    fn imports_of(&self, crates: &[&str]) -> BTreeSet<String> {
        let text: String = self.code().map(|(_, line)| format!("{line}\n")).collect();
        let statements = text.split("\nuse ").skip(1).filter_map(|rest| rest.split(';').next());
        let of_crates = statements.filter(|statement| {
            crates.iter().any(|name| statement.trim_start().starts_with(&format!("{name}::")))
        });
        let is_type = |word: &&str| word.starts_with(char::is_uppercase);
        of_crates
            .flat_map(|it| words(it).filter(is_type).map(str::to_owned).collect::<Vec<_>>())
            .collect()
    }
}

fn sources() -> Vec<Source> {
    let texts: Vec<(PathBuf, String)> = files_below(&root().join("src"))
        .into_iter()
        .filter(|path| path.extension().is_some_and(|it| it == "rs"))
        .map(|path| (path.clone(), fs::read_to_string(&path).expect("source is UTF-8")))
        .collect();
    let tests: Vec<PathBuf> =
        texts.iter().flat_map(|(path, text)| test_modules(path, text)).collect();
    let sources: Vec<Source> = texts
        .into_iter()
        .filter(|(path, _)| {
            let is_left_out = |it: &&str| path.starts_with(root().join(it));
            !["src/lib.rs", "src/manual.rs", TOOLING].iter().any(is_left_out)
        })
        .map(|(path, text)| {
            let is_test =
                tests.iter().any(|it| path.starts_with(it) || path == it.with_extension("rs"));
            let path = path.strip_prefix(root()).expect("it is below the root");
            let module = path.iter().nth(1).expect("it is below src").to_string_lossy();
            let module = module.trim_end_matches(".rs").to_owned();
            Source { module, path: path.to_string_lossy().replace('\\', "/"), text, is_test }
        })
        .collect();
    assert!(sources.len() > 40, "the sources are not found any more");
    sources
}

/// The paths, without extension, of the modules that a file declares for tests only.
fn test_modules(path: &Path, text: &str) -> Vec<PathBuf> {
    let stem = path.file_stem().expect("a file has a name");
    let dir = path.parent().expect("a file is in a directory");
    let dir = if stem == "mod" || stem == "lib" { dir.to_owned() } else { dir.join(stem) };
    let lines: Vec<&str> = text.lines().collect();
    let declared = lines.windows(2).filter(|pair| pair[0].trim() == "#[cfg(test)]");
    let names = declared.filter_map(|pair| {
        let (_, name) = pair[1].split_once("mod ")?;
        name.strip_suffix(';').map(|name| dir.join(name))
    });
    names.collect()
}

/// The crates that the manifest asks for, as code names them.
fn dependencies() -> Vec<String> {
    let manifest = read("Cargo.toml");
    let section = manifest.split("\n[").find(|it| it.starts_with("dependencies]"));
    let lines = section.expect("there are dependencies").lines().skip(1);
    let names = lines.filter_map(|line| line.split_once(" = ")).map(|(name, _)| name.trim());
    let names: Vec<String> =
        names.filter(|name| !name.starts_with('#')).map(|name| name.replace('-', "_")).collect();
    assert!(names.len() > 10, "the dependencies are not found any more");
    names
}

/// The sorted files below a directory, without hidden files and without the output of programs.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    const OUTPUT: [&str; 4] = ["target", "quorate-data", "__pycache__", "node_modules"];
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).expect("the directory is readable") {
        let name = entry.expect("the directory is readable").file_name();
        let path = dir.join(&name);
        if !name.to_string_lossy().starts_with('.') && !OUTPUT.iter().any(|it| name == *it) {
            if path.is_dir() { files.extend(files_below(&path)) } else { files.push(path) }
        }
    }
    files.sort();
    files
}

/// The files that git knows, by their paths from the root.
///
/// Without git or a repository, as in an unpacked archive, these are the files on the disk.
fn tracked() -> Vec<String> {
    let mut files: Vec<String> =
        match Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output() {
            Ok(listed) if listed.status.success() && !listed.stdout.is_empty() => {
                String::from_utf8_lossy(&listed.stdout).split('\0').map(str::to_owned).collect()
            }
            _ => files_below(root())
                .iter()
                .filter_map(|path| path.strip_prefix(root()).ok())
                .map(|path| path.display().to_string())
                .collect(),
        };
    files.retain(|path| root().join(path).is_file());
    assert!(files.len() > 40, "the files are not found any more");
    files
}

fn is_text(path: &str) -> bool {
    let is_binary = [ARCHIVE, PICTURE, ".bin"].iter().any(|ending| path.ends_with(ending));
    !path.starts_with(NO_TEXT) && !is_binary
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().map(|(index, line)| (index + 1, line))
}

/// A number as documents write it.
fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}
