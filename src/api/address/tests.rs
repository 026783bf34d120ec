//! Tables of accepted and refused spellings of addresses.

use super::*;

/// Accepted inputs. Each row has the input, the parsed addresses, and their canonical forms. The last list is empty if
/// the parsed addresses are canonical already.
const TAKEN: &[(&str, &[&str], &[&str])] = &[
    ("127.0.0.1:7401", &["127.0.0.1:7401"], &[]),
    ("a.example.com:7401", &["a.example.com:7401"], &[]),
    ("node_1:7401", &["node_1:7401"], &[]),
    ("127.0.0.1:0", &["127.0.0.1:0"], &[]),
    // White space and line ends.
    (" 127.0.0.1:7401", &["127.0.0.1:7401"], &[]),
    ("127.0.0.1:7401 ", &["127.0.0.1:7401"], &[]),
    ("127.0.0.1:7401\r\n", &["127.0.0.1:7401"], &[]),
    ("\t127.0.0.1:7401\n\n", &["127.0.0.1:7401"], &[]),
    ("\u{a0}127.0.0.1:7401\u{3000}", &["127.0.0.1:7401"], &[]),
    // URLs.
    ("http://127.0.0.1:7401", &["127.0.0.1:7401"], &[]),
    ("https://a:7401/", &["a:7401"], &[]),
    ("TCP://a:7401", &["a:7401"], &[]),
    ("a:7401/", &["a:7401"], &[]),
    ("http://[fe80::1%25eth0]:7401/", &["[fe80::1%eth0]:7401"], &[]),
    // Host names.
    ("A.Example.COM:7401", &["A.Example.COM:7401"], &["a.example.com:7401"]),
    ("a.example.com.:7401", &["a.example.com.:7401"], &["a.example.com:7401"]),
    // Several addresses.
    ("127.0.0.1:7401,127.0.0.1:7402", &["127.0.0.1:7401", "127.0.0.1:7402"], &[]),
    ("a:1, b:2,", &["a:1", "b:2"], &[]),
    ("a:1;b:2 c:3\nd:4\r\n", &["a:1", "b:2", "c:3", "d:4"], &[]),
    (",a:1,,b:2", &["a:1", "b:2"], &[]),
    ("http://a:1,http://b:2", &["a:1", "b:2"], &[]),
    // IP addresses.
    ("[::1]:7401", &["[::1]:7401"], &[]),
    ("[0:0:0:0:0:0:0:1]:7401", &["[0:0:0:0:0:0:0:1]:7401"], &["[::1]:7401"]),
    ("::1:7401", &["::1:7401"], &["[::1]:7401"]),
    ("0:0:0:0:0:0:0:1:7401", &["0:0:0:0:0:0:0:1:7401"], &["[::1]:7401"]),
    ("[2001:DB8::A]:7401", &["[2001:DB8::A]:7401"], &["[2001:db8::a]:7401"]),
    ("[::ffff:127.0.0.1]:7401", &["[::ffff:127.0.0.1]:7401"], &["127.0.0.1:7401"]),
    ("[fe80::1%eth0]:7401", &["[fe80::1%eth0]:7401"], &[]),
    ("[fe80:0::1%2]:7401", &["[fe80:0::1%2]:7401"], &["[fe80::1%2]:7401"]),
    ("0:7401", &["0:7401"], &["0.0.0.0:7401"]),
    ("127.1:7401", &["127.1:7401"], &["127.0.0.1:7401"]),
    ("127.0.0.01:7401", &["127.0.0.01:7401"], &["127.0.0.1:7401"]),
    ("127.0.0.1:07401", &["127.0.0.1:07401"], &["127.0.0.1:7401"]),
];

/// Refused inputs, each with the beginning of the expected error message.
const REFUSED: &[(&str, &str)] = &[
    ("", r#""" has no address: write host:port, like 127.0.0.1:7401"#),
    (" ", r#"" " has no address"#),
    (",", r#""," has no address"#),
    ("127.0.0.1", r#""127.0.0.1" has no port: write 127.0.0.1:7401"#),
    ("127.0.0.1:", r#""127.0.0.1:" has no port: write 127.0.0.1:7401"#),
    (" localhost ", r#""localhost" has no port: write localhost:7401"#),
    ("http://a.example.com/", r#""http://a.example.com/" has no port: write a.example.com:7401"#),
    ("[::1]", r#""[::1]" has no port: write [::1]:7401"#),
    ("::1", r#""::1" has no port: write [::1]:7401"#),
    ("::", r#""::" has no port: write [::]:7401"#),
    (":::", r#"":::" has no port: write [::]:7401"#),
    ("2001:db8:0:0:0:0:0:1", r#""2001:db8:0:0:0:0:0:1" has no port: write [2001:db8::1]:7401"#),
    ("a:1,b", r#""b" has no port: write b:7401"#),
    ("7401", r#""7401" has no host: write host:port"#),
    (":7401", r#"":7401" has no host: write host:port, like 127.0.0.1:7401, or 0.0.0.0:7401 to"#),
    ("*:7401", r#""*:7401" has no host"#),
    ("127.0.0.1:99999", r#""127.0.0.1:99999" has no port from 1 to 65535 at its end"#),
    ("127.0.0.1:http", r#""127.0.0.1:http" has no port from"#),
    ("127.0.0.1:-1", r#""127.0.0.1:-1" has no port from"#),
    ("127.0.0.1:7401:7402", r#""127.0.0.1:7401:7402" has too many colons"#),
    ("[::1:7401", r#""[::1:7401" has one bracket: write an IPv6 address like [::1]:7401"#),
    ("[::1]7401", r#""[::1]7401" has no colon behind its brackets"#),
    ("[127.0.0.1]:7401", r#""[127.0.0.1]:7401" has no IPv6 address between its brackets"#),
    ("127.0.0.256:7401", r#""127.0.0.256:7401" has no IPv4 address"#),
    ("127.0.0.1.1:7401", r#""127.0.0.1.1:7401" has no IPv4 address"#),
    ("127.0.0.1.:7401", r#""127.0.0.1.:7401" has no IPv4 address"#),
    ("10.0.0:7401", r#""10.0.0:7401" has no IPv4 address"#),
    ("1:7401", r#""1:7401" has no IPv4 address"#),
    ("99999999999:7401", r#""99999999999:7401" has no IPv4 address"#),
    ("010.0.0.1:7401", r#""010.0.0.1:7401" has a zero in front of a number: write 10 for 010"#),
    ("\"a:7401\"", r#""\"a:7401\"" has '"', which no host name has"#),
    ("\u{200b}a:7401", r#""\u{200b}a:7401" has '\u{200b}', which no host name has"#),
    ("$HOST:7401", r#""$HOST:7401" has '$', which no host name has"#),
    (
        "bücher.example:7401",
        r#""bücher.example:7401" has 'ü', which no host name has: write it as"#,
    ),
    ("a..b:7401", r#""a..b:7401" has no host name"#),
    (".:7401", r#"".:7401" has no IPv4 address"#),
    ("PEERS=a:7401", r#""PEERS=a:7401" has '='"#),
    ("udp://a:7401", r#""udp://a:7401" begins with udp://"#),
    ("unix:///run/socket", r#""unix:///…" begins with unix://"#),
    ("http://a:7401/v3?token=secret", r#""http://a:7401/…" has a path"#),
    ("a:7401/secret", r#""a:7401/…" has a path"#),
    ("http://me:secret@a:7401", r#""…@a:7401" has a user name or password"#),
    ("http://me:se,cret@a:7401,b:1", r#""…@a:7401,b:1" has a user name or password"#),
];

#[test]
fn every_unambiguous_spelling_of_an_address_is_accepted() {
    for (typed, expected, meant) in TAKEN {
        let found = parse_list(&[typed]).unwrap_or_else(|error| panic!("{typed:?}: {error}"));
        assert_eq!(found, *expected, "{typed:?}");
        let meant = if meant.is_empty() { expected } else { meant };
        let meanings: Vec<String> = found.iter().map(|it| canonical(it).into_owned()).collect();
        assert_eq!(meanings, *meant, "{typed:?}");
        assert_eq!(parse_list(&found).unwrap(), found, "it is accepted again: {typed:?}");
        if let [only] = expected {
            assert_eq!(parse_one(typed).unwrap(), *only);
            // `canonical` must also accept the unparsed input, because older versions store addresses as typed.
            assert_eq!(canonical(typed), meant[0], "{typed:?}");
        }
    }
}

#[test]
fn an_address_that_was_stored_in_quotes_equals_the_plain_one() {
    assert!(is_same("\"A:7401\"\r", "a:7401") && is_same("'http://a:7401'", "a:7401"));
}

#[test]
fn an_invalid_address_is_refused_with_the_reason_and_what_to_write_instead() {
    for (typed, expected) in REFUSED {
        let Err(Reason::BadAddress { detail }) = parse_list(&[typed]) else { panic!("{typed:?}") };
        assert!(detail.starts_with(expected), "{detail}");
        assert!(detail.contains("write "), "{detail}");
        assert!(!detail.contains("secret") && !detail.contains("cret@"), "{detail}");
    }
    let long = format!("{}:1", "d".repeat(100_000));
    let Err(Reason::BadAddress { detail }) = parse_one(&long) else { panic!("it is too long") };
    assert!(detail.len() < 400, "{detail}");
    let two = parse_one("a:1,b:2").unwrap_err();
    assert!(
        matches!(two, Reason::BadAddress { detail } if detail.starts_with("\"a:1,b:2\" has 2 "))
    );
    assert_eq!(parse_list::<&str>(&[]), Ok(vec![]));
}

#[test]
fn empty_strings_in_a_list_are_ignored_if_another_string_has_an_address() {
    assert_eq!(parse_list(&["a:1", "", " b:2"]).unwrap(), ["a:1", "b:2"]);
    assert!(parse_list(&["", ""]).is_err());
}

#[test]
fn addresses_to_which_others_cannot_connect_are_refused() {
    for nowhere in ["d:0", "0.0.0.0:1", "[::]:1", "[::0]:1", "[::ffff:0.0.0.0]:1"] {
        let Err(Reason::BadAddress { detail }) = check_reachable(nowhere) else {
            panic!("{nowhere}")
        };
        assert!(detail.contains(nowhere) && detail.contains("advertise()"), "{detail}");
    }
    for somewhere in ["10.0.0.0:1", "[::1]:1", "[2001:db8::]:65535", "0.example:1"] {
        assert_eq!(check_reachable(somewhere), Ok(()), "{somewhere}");
    }
}

#[test]
fn lists_with_the_same_addresses_are_equal_in_any_order_and_spelling() {
    let same = |one: &[&str], other: &[&str]| is_same_list(one, other);
    assert!(same(&["a:1", "b:1"], &["B:1", "a.:1"]));
    assert!(same(&["localhost:1", "localhost:2"], &["127.0.0.1:2", "127.0.0.1:1"]));
    assert!(same(&["localhost:1", "127.0.0.1:1"], &["127.0.0.1:1", "localhost:1"]));
    assert!(!same(&["localhost:1", "127.0.0.1:1"], &["127.0.0.1:1", "127.0.0.1:1"]));
    assert!(!same(&["a:1"], &["a:1", "b:1"]));
    assert!(!same(&["127.0.0.1:1"], &["[::1]:1"]), "two processes can listen there");
    assert!(same(&[""], &[""]), "a group of one");
    let mut list = vec!["localhost:7402", "B:1", "[::0001]:7401", "127.0.0.1:7401"];
    sort(&mut list, |it| it);
    assert_eq!(list, ["127.0.0.1:7401", "localhost:7402", "[::0001]:7401", "B:1"]);
}

#[test]
fn localhost_matches_a_loopback_address_in_a_list_only_if_the_match_is_unambiguous() {
    let list = [
        "127.0.0.1:1",
        "[::1]:2",
        "127.0.0.1:3",
        "[::1]:3",
        "localhost:4",
        "LOCALHOST:5",
        "127.0.0.1:5",
    ];
    assert_eq!(position_in(&list, "localhost:1"), Some(0));
    assert_eq!(position_in(&list, "localhost:2"), Some(1));
    assert_eq!(position_in(&list, "localhost:3"), None, "two members can be meant");
    assert_eq!(position_in(&list, "127.0.0.1:4"), Some(4));
    assert_eq!(position_in(&list, "[::1]:4"), Some(4));
    assert_eq!(position_in(&list, "localhost:5"), Some(5));
    assert_eq!(position_in(&list, "127.0.0.1:5"), Some(6));
    assert_eq!(position_in(&list, "10.0.0.1:4"), None);
    assert!(is_same("localhost:1", "127.0.0.1:1") && !is_same("localhost:1", "[::1]:1"));
}
