//! Checks the switches of the mutants, and what the documents say about them.

use crate::names::names_after;
use crate::{Faults, read, sources};
use std::collections::BTreeMap;

#[test]
fn each_mutant_is_a_plain_if_and_the_documents_list_those_with_several_switches() {
    let mut faults = Faults::default();
    let mut switches = BTreeMap::<String, usize>::new();
    for source in sources() {
        for (line, code) in source.product() {
            for name in names_after(code, "Mutant::") {
                if code.trim() != format!("if mutant(Mutant::{name}) {{") {
                    faults.add(&source.path, line, format!("{name} is not a plain `if`"));
                }
                *switches.entry(name).or_default() += 1;
            }
        }
    }
    let page = read("tests/sim/README.md");
    for (name, count) in &switches {
        if *count > 1 && !page.contains(&format!("| `{name}` |")) {
            faults.add("tests/sim/README.md", 1, format!("{name} has several switches: list it"));
        }
    }
    if !read("README.md").contains(&format!(" {} mutants ", switches.len())) {
        faults.add("README.md", 1, format!("there are {} mutants", switches.len()));
    }
    faults.check();
}
