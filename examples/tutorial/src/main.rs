use quorate::{App, Map, Result, recipes::Config, recipes::Leadership};
use std::{sync::Arc, time::Duration};

async fn relay((counts, batch): (Map<u64>, Config<u64>), lead: Arc<Leadership>) -> Result<()> {
    while !lead.is_stop_requested() {
        let size = *batch.get(); // the current value, from memory
        println!("leading with token {}, in batches of {size}", lead.token());
        counts.update("sent", |sent| Some(sent.unwrap_or(0) + size)).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

async fn service(app: App) -> Result<()> {
    let counts = app.client().map::<u64>("counts/");
    let batch = app.config("batch", 100).await?; // 100 until you set it
    app.spawn_leader("relay", (counts, batch), relay);
    app.stopping().await; // or run your server here
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt::init();
    let builder = App::from_env("billing")?.anchors(quorate_anchors::open);
    builder.stop_on_signals().run(service).await
}

#[tokio::test]
async fn the_other_replica_leads_after_a_kill() -> Result<()> {
    use quorate::testing::{Group, MemoryAnchor};

    let two = Group::builder(2).anchor(MemoryAnchor::default());
    let group = two.start_service(async |_, builder| builder.run(service).await).await?;
    let token_of = async |replica| {
        let app = group.app(replica).await;
        group.on(replica, async |_| app.leadership("relay").map(|lead| lead.token())).await
    };

    group.run_for(Duration::from_secs(15)).await;
    let leader = if token_of(0).await.is_some() { 0 } else { 1 };
    let other = 1 - leader;
    let old_token = token_of(leader).await.expect("one replica leads");
    assert_eq!(token_of(other).await, None);

    group.kill(leader).await;
    group.run_for(Duration::from_secs(15)).await;
    let new_token = token_of(other).await.expect("the other replica leads");
    assert!(new_token > old_token);
    Ok(())
}
