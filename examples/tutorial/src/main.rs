use quorate::{App, Result, recipes::Config, recipes::Leadership};
use std::{sync::Arc, time::Duration};

/// Runs in one process at a time. If it fails, another process takes over.
async fn relay(batch: Config<u32>, lead: Arc<Leadership>) -> std::io::Result<()> {
    while !lead.is_stop_requested() {
        println!("leading with token {}, in batches of {}", lead.token(), batch.get());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Runs in each process.
async fn service(app: App) -> Result<()> {
    let batch = app.config("batch", 100).await?; // reloads everywhere
    app.spawn_leader("relay", batch, relay);
    app.stopping().await; // your server, whose handlers call `app.with_lock`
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
