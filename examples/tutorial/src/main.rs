use axum::{Router, extract::State, http::StatusCode, routing::get};
use quorate::recipes::{Config, Leadership};
use quorate::{App, AppBuilder};
use std::{sync::Arc, time::Duration};

/// Runs in one process at a time.
async fn tick(word: Config<String>, lead: Arc<Leadership>) -> anyhow::Result<()> {
    while !lead.is_stop_requested() {
        println!("{} with token {}", word.get(), lead.token());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Runs in each process.
async fn service(builder: AppBuilder, http: Option<String>) -> quorate::Result<()> {
    let run = builder.run(async |app| {
        let word = app.config("word", "tick".to_owned()).default_in_outage().await?;
        app.spawn_leader("clock", word, tick);
        match http {
            Some(address) => serve_probes(app, &address).await?,
            None => app.stopping().await,
        }
        Ok(())
    });
    run.await
}

/// Tells Kubernetes when to restart this process, and when an update may go on.
async fn serve_probes(app: App, address: &str) -> std::io::Result<()> {
    fn answer(result: quorate::Result<()>) -> Result<(), (StatusCode, String)> {
        result.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
    }
    let routes = Router::new()
        .route("/livez", get(async |app: State<App>| answer(app.liveness())))
        .route("/rolloutz", get(async |app: State<App>| answer(app.readiness())))
        .with_state(app.clone());
    let listener = tokio::net::TcpListener::bind(address).await?;
    axum::serve(listener, routes).with_graceful_shutdown(app.stopping()).await
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let builder = App::from_env("ticker")?.anchors(quorate_anchors::open);
    Ok(service(builder.stop_on_signals(), std::env::var("HTTP_LISTEN").ok()).await?)
}

#[tokio::test]
async fn another_replica_leads_after_a_kill() -> quorate::Result<()> {
    let three = quorate::testing::Group::builder(3);
    let group = three.start_service(async |_, builder| service(builder, None).await).await?;
    let leaders_among = async |replicas: &[usize]| {
        group.run_for(Duration::from_secs(15)).await; // simulated time
        let mut leaders = Vec::new();
        for &replica in replicas {
            let app = group.app(replica).await;
            let token = async |_| app.leadership("clock").map(|lead| lead.token());
            leaders.extend(group.on(replica, token).await.map(|token| (replica, token)));
        }
        leaders
    };

    let mut replicas = vec![0, 1, 2];
    let (first, first_token) = leaders_among(&replicas).await[0];
    group.kill(first).await;
    replicas.remove(first);

    let leaders = leaders_among(&replicas).await;
    assert!(matches!(leaders[..], [(_, token)] if token > first_token));
    Ok(())
}
