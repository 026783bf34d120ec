//! A fixed member starts in the background, while the application already waits for its store.

use crate::kit::free_address;
use quorate::{App, ErrorKind, NodeOptions, Reason, Result};
use std::net::TcpListener;

/// Runs a founder whose two peers never start. Returns how its mirror has failed, which is `None`
/// if `run` has dropped the application, and the result of `run`.
async fn open_mirror(address: &str, stops: bool) -> (Option<ErrorKind>, Result<()>) {
    let directory = tempfile::tempdir().unwrap();
    let founders = [address, &free_address(), &free_address()].join(",");
    let variables = [
        ("QUORATE_DATA_DIR", directory.path().to_str().unwrap()),
        ("QUORATE_LISTEN", address),
        ("QUORATE_FORM", &founders),
    ];
    let options = NodeOptions::from_vars("QUORATE_", variables).unwrap();
    let mut failure = None;
    let main = async |app: App| {
        if stops {
            app.stop();
        }
        let opened = app.client().map::<u32>("counts/").mirror().await;
        failure = opened.as_ref().err().map(quorate::Error::kind);
        opened.map(drop)
    };
    let outcome = App::from_options("billing", options).unwrap().run(main).await;
    (failure, outcome)
}

#[tokio::test]
async fn a_read_ends_when_the_start_fails_and_run_returns_the_cause() {
    let taken = TcpListener::bind(free_address()).unwrap();
    let (failure, outcome) = open_mirror(&taken.local_addr().unwrap().to_string(), false).await;
    assert_eq!(failure, Some(ErrorKind::Closed));
    let error = outcome.unwrap_err();
    assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{error}");
}

#[tokio::test]
async fn a_read_ends_when_the_service_stops_before_its_group_has_formed() {
    let (failure, outcome) = open_mirror(&free_address(), true).await;
    assert_eq!(failure, Some(ErrorKind::Closed));
    outcome.unwrap();
}
