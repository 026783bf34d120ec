//! The sessions of an `App` on a fixed member.

use crate::kit::free_address;
use quorate::admin::SessionOwner;
use quorate::{App, NodeOptions};
use std::time::Duration;

/// A member ends the sessions of its earlier processes, and knows them by their ids.
#[tokio::test]
async fn a_session_of_the_apps_client_belongs_to_its_member() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    let data_dir = dir.path().to_str().unwrap();
    let variables =
        [("QUORATE_DATA_DIR", data_dir), ("QUORATE_LISTEN", &address), ("QUORATE_FORM", &address)];
    let options = NodeOptions::from_vars("QUORATE_", variables).unwrap();
    let app = App::from_options("shop", options).unwrap().start().await.unwrap();
    let session = app.client().session(Duration::from_secs(10)).await.unwrap();
    let status = app.client().status().await.unwrap();
    assert_eq!(status.session_owner(session.lease_id()), Some(SessionOwner::Member(status.id)));
    app.shutdown().await.unwrap();
}
