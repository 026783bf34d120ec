//! Tests the allocator that gives each test free TCP ports for its members.

use crate::wire::ports::{Blocks, free_port};
use std::collections::BTreeSet;
use std::net::TcpListener;

#[test]
fn two_test_processes_never_get_the_same_port() {
    let (mut one, mut other, mut seen) = (Blocks::new(), Blocks::new(), BTreeSet::new());
    for _ in 0..150 {
        for port in [one.take_port(), other.take_port(), free_port()] {
            assert!(seen.insert(port), "{port} was handed out twice");
            assert!(port < 32768, "the system may give {port} to an outgoing connection");
        }
    }
}

#[test]
fn a_port_on_which_another_program_listens_is_skipped() {
    let mut blocks = Blocks::new();
    let next = blocks.take_port() + 1;
    let _listener = TcpListener::bind(("127.0.0.1", next));
    assert_ne!(blocks.take_port(), next);
}
