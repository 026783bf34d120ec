//! What the typed calls of a release have stored beside the values: the marks of an edit, and the
//! pause of a task.

use super::{SINCE_LEVEL_6, unpack};
use crate::kit::PATIENCE;
use quorate::Node;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// The release has edited these values with a type that calls the second field `limit`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Plan {
    name: String,
    #[serde(alias = "limit")]
    seats: u32,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_field_keeps_its_value_after_the_edits_of_an_earlier_release() {
    for dir in SINCE_LEVEL_6.map(unpack) {
        let node = Node::builder(dir.path().join("typed")).solo().await.unwrap();
        let client = node.client();
        let marked = client.get("plans/edited").await.unwrap().unwrap().value;
        assert!(marked.contains(&b'\t'), "{marked:?} has no mark");
        for (key, name, seats) in [("edited", "team", 7), ("beside", "firm", 5)] {
            let found = client.map::<Plan>("plans/").get(key).await.unwrap();
            assert_eq!(found, Some(Plan { name: name.to_owned(), seats }));
        }
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_an_earlier_release_has_paused_is_delivered_again() {
    for dir in SINCE_LEVEL_6.map(unpack) {
        let node = Node::builder(dir.path().join("typed")).solo().await.unwrap();
        let mails = node.client().queue::<String>("mail");
        let session = node.client().session(PATIENCE).await.unwrap();
        let task = timeout(PATIENCE, mails.take(&session)).await.unwrap().unwrap();
        assert_eq!((task.value().as_str(), task.delivery()), ("paused", 2));
        task.ack().await.unwrap();
        assert_eq!(mails.count().await.unwrap(), 0);
        node.shutdown().await.unwrap();
    }
}
