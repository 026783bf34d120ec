//! The service of docs/tutorial.md, with the probes of docs/production.md.

use axum::{Router, extract::State, http::StatusCode, routing::get};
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
async fn service(app: App) -> anyhow::Result<()> {
    let batch = app.config("batch", 100).await?; // reloads everywhere
    app.spawn_leader("relay", batch, relay);
    serve(app).await?;
    Ok(())
}

async fn serve(app: App) -> std::io::Result<()> {
    let answer = |result: Result<()>| match result {
        Ok(()) => (StatusCode::OK, String::new()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let routes = Router::new()
        .route("/livez", get(async move |app: State<App>| answer(app.liveness())))
        .route("/rolloutz", get(async move |app: State<App>| answer(app.readiness())))
        .route("/metrics", get(async |app: State<App>| app.client().metrics()))
        .with_state(app.clone());
    let listener = tokio::net::TcpListener::bind("0.0.0.0:8080").await?;
    axum::serve(listener, routes).with_graceful_shutdown(app.stopping()).await
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt::init();
    let builder = App::from_env("billing")?.anchors(quorate_anchors::open);
    builder.stop_on_signals().run(service).await
}
