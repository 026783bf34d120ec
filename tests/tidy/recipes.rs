//! Checks that the recipes use only what an application can use.
//!
//! The compiler cannot check that: recipes add methods to `Client` and `Session`, so they have to be in the crate. A
//! private type can be reached only through its path or through a private member of a public type, so this file looks
//! for these two. It does not know the types of expressions, and so finds members by their names. So a
//! method of the recipes must not have the name of a private one.

use crate::imports::{expanded, paths, statement};
use crate::{Faults, Source, is_name, read, sources, words};
use std::collections::BTreeSet;

/// The private modules that recipes may use: fault injection, and helpers that know no client.
const EXCEPTIONS: &[&str] = &["fault", "poison", "backoff", "meters", "erased", "vec_map"];
/// Private methods that have the name of one of the standard library, so that their calls cannot be told apart.
const ALSO_IN_STD: &[&str] = &["is_empty"];

#[test]
fn recipes_use_only_the_public_api() {
    let (mut faults, sources) = (Faults::default(), sources());
    let (recipes, others): (Vec<_>, Vec<_>) = sources.iter().partition(|it| it.module == "recipes");
    let exported = exported();
    let is_exported = |owner: &str| {
        exported.iter().any(|(module, name)| name == owner && module != "node" && module != "app")
    };
    let mut members: Vec<_> = others.into_iter().flat_map(members_of).collect();
    members.retain(|it| is_exported(&it.owner) && !ALSO_IN_STD.contains(&&*it.name));
    assert!(members.iter().any(|it| it.name == "sender"), "the members are not found any more");
    let own: Vec<_> = recipes.iter().copied().flat_map(members_of).collect();

    for source in recipes {
        let mut uses = statements(source.product().into_iter());
        for (line, code) in source.product() {
            let code = code.split(" // ").next().unwrap_or(code);
            if statement(code).is_none() {
                uses.extend(paths(code).into_iter().map(|path| (line, path)));
            }
            for (name, is_call) in after_dots(code) {
                let is_named = |it: &&Member| it.name == name && it.is_function == is_call;
                let is_own_field = !is_call && own.iter().any(|it| is_named(&it));
                let found: Vec<_> = members.iter().filter(is_named).collect();
                if !found.is_empty() && !is_own_field && found.iter().all(|it| !it.is_public) {
                    let owner = &found[0].owner;
                    faults.add(&source.path, line, format!("`{owner}::{name}` is not public"));
                }
            }
        }
        // This many `super` lead from the file to the root of the crate.
        let depth = source.path.trim_end_matches("/mod.rs").matches('/').count();
        for (line, path) in uses {
            let from_root = match path.iter().take_while(|it| *it == "super").count() {
                up if up == depth => Some(&path[up..]),
                _ => (path[0] == "crate").then(|| &path[1..]),
            };
            let is_private_item = from_root.is_some_and(|path| match path {
                [module, ..] if module == "recipes" || EXCEPTIONS.contains(&&**module) => false,
                [module, name, ..] => !exported.contains(&(module.clone(), name.clone())),
                _ => true,
            });
            let is_private_member = path.windows(2).any(|pair| {
                let owners = if pair[0] == "Self" {
                    &["Client", "Session", "Map"][..]
                } else {
                    &[&*pair[0]]
                };
                members.iter().any(|it| {
                    owners.contains(&&*it.owner)
                        && it.name == pair[1]
                        && it.is_function
                        && !it.is_public
                })
            });
            if is_private_item || is_private_member {
                faults.add(&source.path, line, format!("`{}` is not public", path.join("::")));
            }
        }
    }
    faults.check();
}

/// The items that an application can import, each with the top-level module that has it.
fn exported() -> BTreeSet<(String, String)> {
    let public = |path: &str| {
        let text = read(path).replace("#[doc(hidden)]\npub use", "use");
        let all = text.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next());
        all.flat_map(expanded).collect::<Vec<_>>()
    };
    let of_client = public("src/client/mod.rs").into_iter().map(|path| format!("client::{path}"));
    let ends =
        |path: String| Some((words(&path).next()?.to_owned(), words(&path).last()?.to_owned()));
    let of_auth = public("src/auth.rs").into_iter().map(|path| path.replacen("crate::", "", 1));
    public("src/lib.rs").into_iter().chain(of_client).chain(of_auth).filter_map(ends).collect()
}

/// The paths in `use` statements, with the numbers of their lines. A path that is renamed ends in `… as …`, and so is
/// never found among the exported ones.
fn statements<'a>(mut lines: impl Iterator<Item = (usize, &'a str)>) -> Vec<(usize, Vec<String>)> {
    let mut found = Vec::new();
    while let Some((number, line)) = lines.next() {
        let Some((_, first)) = statement(line) else { continue };
        let mut text = first.to_owned();
        while !text.contains(';') {
            text.push_str(lines.next().expect("a statement ends").1);
        }
        let paths = expanded(text.split(';').next().unwrap_or_default());
        found.extend(paths.iter().map(|it| (number, it.split("::").map(str::to_owned).collect())));
    }
    found
}

/// A function or field of a type.
struct Member {
    owner: String,
    name: String,
    is_function: bool,
    is_public: bool,
}

/// The members that a file declares. Outside of the recipes, it leaves out those without `pub`: the compiler hides them.
fn members_of(source: &Source) -> Vec<Member> {
    let (mut members, mut owner) = (Vec::new(), String::new());
    for (_, line) in source.product() {
        if line.starts_with("impl") || (!line.starts_with(' ') && line.contains("struct ")) {
            // The type is the first name with a capital letter outside of angle brackets.
            let mut depth = 0;
            let is_outside = |c: &char| {
                depth += i32::from(*c == '<') - i32::from(*c == '>');
                depth == 0
            };
            let head: String = line.chars().filter(is_outside).collect();
            owner = words(&head).find(|it| it.starts_with(char::is_uppercase)).unwrap_or("").into();
        } else if line.starts_with('}') {
            owner.clear();
        }
        let Some(item) = line.strip_prefix("    ").filter(|it| it.starts_with(is_name)) else {
            continue;
        };
        let (is_function, name) = match item.split_once("fn ") {
            Some((_, rest)) => (true, words(rest).next()),
            None => (
                item.contains("const "),
                item.split_once(": ").and_then(|(head, _)| words(head).last()),
            ),
        };
        if let Some(name) = name.filter(|_| item.starts_with("pub") || source.module == "recipes") {
            let (owner, name, is_public) = (owner.clone(), name.into(), item.starts_with("pub "));
            members.push(Member { owner, name, is_function, is_public });
        }
    }
    members
}

/// The names that follow a dot, and whether each is called.
fn after_dots(code: &str) -> impl Iterator<Item = (&str, bool)> {
    code.split('.').skip(1).map(|rest| {
        let (name, after) = rest.split_at(rest.find(|c| !is_name(c)).unwrap_or(rest.len()));
        (name, after.starts_with('(') || after.starts_with("::<"))
    })
}
