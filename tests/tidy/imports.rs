//! Which files of the product import which, and the circles among them.
//!
//! Imports are read from the text: `use` statements, and paths in the code that begin with `crate`, `super`, `self`, a child module or an
//! imported one. A name that a module only passes on (`pub use`) leads to the file that defines it.

#[path = "other_crates.rs"]
mod other_crates;

use crate::{Source, is_name};
use std::collections::{BTreeMap, BTreeSet};

/// A module by its path from the root of the crate.
type Module = Vec<String>;

/// What an import names: a module, or something in it.
type Name = Vec<String>;

/// The kinds of items that a file can define.
const ITEMS: &[&str] = &["fn", "struct", "enum", "trait", "type", "const", "static", "union"];

/// One file of the product, as the others see it.
struct File {
    path: String,
    /// The code without its `use` statements.
    body: String,
    /// The names that it imports, under those that the file calls them by, and whether it only passes them on.
    imports: BTreeMap<String, (Name, bool)>,
    /// Modules of which it imports everything.
    globs: Vec<Name>,
    /// The items that it defines.
    items: BTreeSet<String>,
}

/// The trait through which a member calls the replica around it. Its methods get the member's parts
/// back as arguments, so its own imports do not count. It has no code.
const SEAM: &str = "src/member/deployment.rs";

/// For each file of the product, the files that it imports.
pub(crate) fn imports(sources: &[Source]) -> BTreeMap<String, BTreeSet<String>> {
    let product = sources.iter().filter(|source| !source.is_test);
    let known: BTreeSet<Module> = product.clone().map(|source| module_of(&source.path)).collect();
    let files: BTreeMap<Module, File> =
        product.map(|source| (module_of(&source.path), read(source, &known))).collect();
    let mut found = BTreeMap::<String, BTreeSet<String>>::new();
    for (module, file) in &files {
        let mut names: Vec<Name> = file.globs.clone();
        for (alias, (name, is_passed_on)) in &file.imports {
            if !is_passed_on || crate::contains_word(&file.body, alias) {
                names.push(name.clone());
            }
        }
        for path in paths(&file.body) {
            let imported = file.imports.get(&path[0]);
            names.extend(match imported {
                Some((name, _)) => Some([name, &path[1..]].concat()),
                None => absolute(&path, module, &known),
            });
        }
        let targets = names.iter().filter_map(|name| defined_in(name, &files, 0));
        let targets = targets.filter(|target| *target != module);
        found.insert(file.path.clone(), targets.map(|it| files[it].path.clone()).collect());
    }
    if let Some(imported) = found.get_mut(SEAM) {
        imported.clear();
    }
    found
}

/// The sets of files of which each imports each other, directly or through others of the set.
pub(crate) fn circles(imports: &BTreeMap<String, BTreeSet<String>>) -> Vec<BTreeSet<String>> {
    let reached: BTreeMap<&String, BTreeSet<&String>> =
        imports.keys().map(|file| (file, reachable(file, imports))).collect();
    let mut circles = BTreeSet::new();
    for (file, others) in &reached {
        let circle: BTreeSet<String> = others
            .iter()
            .filter(|it| reached[**it].contains(file))
            .map(|it| (*it).clone())
            .collect();
        if circle.len() > 1 {
            circles.insert(circle);
        }
    }
    circles.into_iter().collect()
}

fn reachable<'a>(
    from: &'a String,
    imports: &'a BTreeMap<String, BTreeSet<String>>,
) -> BTreeSet<&'a String> {
    let mut seen = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        next.extend(imports[file].iter().filter(|it| seen.insert(*it)));
    }
    seen
}

fn module_of(path: &str) -> Module {
    let path = path.trim_start_matches("src/").trim_end_matches(".rs").trim_end_matches("/mod");
    match path {
        "lib" | "main" => Module::new(),
        path => path.split('/').map(str::to_owned).collect(),
    }
}

fn read(source: &Source, known: &BTreeSet<Module>) -> File {
    let module = module_of(&source.path);
    let code: Vec<&str> = source.product().into_iter().map(|(_, line)| line).collect();
    let mut file = File {
        path: source.path.clone(),
        body: String::new(),
        imports: BTreeMap::new(),
        globs: Vec::new(),
        items: BTreeSet::new(),
    };
    let mut lines = code.into_iter();
    while let Some(line) = lines.next() {
        let Some((before, first)) = statement(line) else {
            file.body.push_str(line.split(" // ").next().unwrap_or(line));
            file.body.push('\n');
            continue;
        };
        let mut text = first.to_owned();
        while !text.contains(';') {
            text.push_str(lines.next().expect("a statement ends").trim());
        }
        let is_passed_on = before.contains("pub");
        for path in expanded(text.trim_end_matches(';')) {
            let (path, alias) = path.split_once(" as ").unwrap_or((&path, ""));
            let segments: Vec<String> = path
                .split("::")
                .map(|it| it.trim().to_owned())
                .filter(|it| it != "self" || path == "self")
                .collect();
            let Some(mut name) = absolute(&segments, &module, known) else { continue };
            let last = name.last().cloned().unwrap_or_default();
            if last == "*" {
                name.pop();
                file.globs.push(name);
            } else {
                let alias = if alias.is_empty() { last } else { alias.trim().to_owned() };
                file.imports.insert(alias, (name, is_passed_on));
            }
        }
    }
    let words: Vec<&str> = crate::words(&file.body).collect();
    file.items = words
        .windows(2)
        .filter(|pair| ITEMS.contains(&pair[0]))
        .map(|pair| pair[1].to_owned())
        .collect();
    file
}

/// What stands before `use` in a line that begins such a statement, and what follows.
fn statement(line: &str) -> Option<(&str, &str)> {
    let (before, after) = line.trim_start().split_once("use ")?;
    // A line of a text can begin with this word as well, but not with a path behind it.
    let is_statement = after.starts_with(is_name)
        && (before.is_empty() || (before.starts_with("pub") && before.ends_with(' ')));
    is_statement.then_some((before, after))
}

/// `a::{b, c::{d, e}}` as `a::b`, `a::c::d` and `a::c::e`.
fn expanded(tree: &str) -> Vec<String> {
    let Some((prefix, rest)) = tree.split_once('{') else {
        return vec![tree.trim().to_owned()];
    };
    let inner = rest.rsplit_once('}').expect("each brace is closed").0;
    let (mut depth, mut parts) = (0, vec![String::new()]);
    for c in inner.chars() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(String::new());
                continue;
            }
            _ => {}
        }
        parts.last_mut().expect("there is one").push(c);
    }
    let parts = parts.iter().map(|part| part.trim()).filter(|part| !part.is_empty());
    parts.flat_map(|part| expanded(&format!("{}{part}", prefix.trim()))).collect()
}

/// The paths in code: names that are joined by `::`.
fn paths(body: &str) -> Vec<Vec<String>> {
    let is_path = |c: char| is_name(c) || c == ':';
    // The path in `pub(in crate::replica)` is no import.
    let body = body.replace("pub(in crate::", "pub(in ");
    let words = body.split(|c: char| !is_path(c)).filter(|word| word.contains("::"));
    let segments = |word: &str| -> Vec<String> {
        word.split("::").take_while(|it| !it.is_empty()).map(str::to_owned).collect()
    };
    words.map(segments).filter(|path| path.len() > 1).collect()
}

/// A path of this crate from its root; nothing if it leads to another crate.
fn absolute(path: &[String], module: &Module, known: &BTreeSet<Module>) -> Option<Name> {
    let up = path.iter().take_while(|segment| *segment == "super").count();
    match path.first()?.as_str() {
        "crate" => Some(path[1..].to_vec()),
        "self" => Some([module, &path[1..]].concat()),
        "super" => Some([&module[..module.len().checked_sub(up)?], &path[up..]].concat()),
        child => {
            let child = [&module[..], &[child.to_owned()]].concat();
            known.contains(&child).then(|| [&module[..], path].concat())
        }
    }
}

/// The module whose file defines what is named.
fn defined_in<'a>(
    name: &[String],
    files: &'a BTreeMap<Module, File>,
    depth: u8,
) -> Option<&'a Module> {
    let longest = (0..=name.len()).rev().find(|end| files.contains_key(&name[..*end]))?;
    let (module, file) = files.get_key_value(&name[..longest])?;
    let Some(item) = name.get(longest).filter(|item| depth < 8 && !file.items.contains(*item))
    else {
        return Some(module);
    };
    if let Some((target, _)) = file.imports.get(item) {
        return defined_in(&[target, &name[longest + 1..]].concat(), files, depth + 1);
    }
    let through = file.globs.iter().filter_map(|glob| {
        let name = [glob, &name[longest..]].concat();
        defined_in(&name, files, depth + 1).filter(|it| files[*it].items.contains(item))
    });
    // A name that the root neither defines nor imports is a module whose file is outside of the crate.
    through.chain((longest > 0).then_some(module)).next()
}
