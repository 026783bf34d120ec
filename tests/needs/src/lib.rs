//! The attribute `#[needs(…)]`, which `quorate-test-kit` exports.
//!
//! Rust's test harness cannot skip a test that has started, and a test that returns early counts as
//! passed. So `build.rs` looks for the programs, and the attribute adds `#[ignore]` at compile time.

use proc_macro::{TokenStream, TokenTree};

/// A line `name=what to install` for each need. The second part is empty if the test has to run.
const NEEDS: &str = include_str!(concat!(env!("OUT_DIR"), "/needs"));

/// Ignores a test, with the reason, if the machine lacks something in the list. `build.rs` has the
/// names. If `REQUIRE_TOOLS` is set, the test always runs.
///
/// ```text
/// #[needs(postgres, openssl)]
/// #[tokio::test]
/// async fn tls_is_verified() { … }
/// ```
#[proc_macro_attribute]
pub fn needs(names: TokenStream, test: TokenStream) -> TokenStream {
    // `#[test]` has to see the `#[ignore]`, and attributes expand from the top.
    assert!(has_test_attribute(test.clone()), "put `#[needs]` above the attribute `test`");
    let names = names.to_string();
    let missing: Vec<&str> = names.split(',').filter_map(|name| missing(name.trim())).collect();
    if missing.is_empty() {
        return test;
    }
    let reason = format!("needs {}", missing.join(", and "));
    let mut ignored: TokenStream =
        format!("#[ignore = {reason:?}]").parse().expect("this is an attribute");
    ignored.extend(test);
    ignored
}

/// What the machine lacks for the need with this name.
fn missing(name: &str) -> Option<&'static str> {
    let found = NEEDS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let missing = found.unwrap_or_else(|| panic!("tests/needs/build.rs does not know `{name}`"));
    (!missing.is_empty()).then_some(missing)
}

fn has_test_attribute(item: TokenStream) -> bool {
    let is_test = |token| matches!(token, TokenTree::Ident(name) if name.to_string() == "test");
    let mut attributes = item.into_iter().take_while(|token| !matches!(token, TokenTree::Ident(_)));
    attributes.any(|token| match token {
        TokenTree::Group(attribute) => attribute.stream().into_iter().any(is_test),
        _ => false,
    })
}
