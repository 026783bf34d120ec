//! Feature flags and counters as typed values, which many programs change at the same time.
//!
//! `cargo run --example typed_map` starts a group with one member in a temporary directory. It ends when all counts are
//! complete.
//!
//! What it shows: concurrent updates of a value are not lost. Each application sees only the keys of its own namespace.
//! Values that only programs read can be stored in a compact encoding.

#![allow(clippy::print_stdout)] // an example prints what it does

use futures::future::try_join_all;
use quorate::{Client, Codec, Map, Node, Result};
use serde::{Deserialize, Serialize};

/// Stored as JSON, so that operators can edit it, and later releases can add a field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flag {
    on: bool,
    #[serde(default)]
    percent: u8,
}

/// Only programs read this.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Visits {
    count: u64,
    last_page: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let node = Node::builder(dir.path()).solo().await?;
    // Each application has a namespace. Its code uses keys without the prefix.
    let (shop, blog) = (node.client().namespace("shop/"), node.client().namespace("blog/"));

    flags(&shop).await?;
    visits(&shop).await?;
    assert!(
        blog.range(..).await?.entries.is_empty(),
        "the keys of the shop are not in its namespace"
    );
    let all = node.client().range(..).await?.entries;
    assert!(all.iter().all(|kv| kv.key.starts_with(b"shop/")));
    node.shutdown().await
}

async fn flags(client: &Client) -> Result<()> {
    let flags: Map<Flag> = client.map("flags/");
    flags.put("dark-mode", &Flag { on: false, percent: 0 }).await?;
    // Written by an operator, or by an older release without the field `percent`.
    client.put("flags/new-cart", r#"{"on":true}"#).await?;

    let turned = flags.update("dark-mode", |flag| flag.map(|flag| Flag { on: true, ..flag }));
    println!("dark mode is now {:?}", turned.await?);
    assert_eq!(flags.get("new-cart").await?, Some(Flag { on: true, percent: 0 }));
    assert_eq!(flags.update("unknown", |flag| flag).await?, None, "a missing value is not created");
    let names: Vec<String> = flags.entries().await?.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["dark-mode", "new-cart"]);
    Ok(())
}

async fn visits(client: &Client) -> Result<()> {
    let visits: Map<Visits> = client.map("visits/").codec(Codec::Bincode);
    let visitors = (0..16).map(|visitor| {
        let visits = visits.clone();
        async move {
            for page in 0..20 {
                let visit = |seen: Option<Visits>| {
                    let Visits { count, .. } = seen.unwrap_or_default();
                    Some(Visits { count: count + 1, last_page: format!("{visitor}/{page}") })
                };
                visits.update("front", visit).await?;
            }
            Ok::<_, quorate::Error>(())
        }
    });
    try_join_all(visitors).await?;
    let front = visits.get("front").await?.expect("it was visited");
    assert_eq!(front.count, 16 * 20, "no visit is lost");
    let stored = client.get("visits/front").await?.expect("it is there").value.len();
    let json = serde_json::to_vec(&front).expect("it is plain").len();
    assert!(stored * 2 < json);
    println!("{} visits by 16 at once, in {stored} bytes, where JSON takes {json}", front.count);
    Ok(())
}
