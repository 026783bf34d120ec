//! The service of docs/tutorial.md, with the probes of docs/service.md.

use axum::{Router, extract::State, http::StatusCode, routing::get};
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

async fn service(app: App) -> anyhow::Result<()> {
    let counts = app.client().map::<u64>("counts/");
    let batch = app.config("batch", 100).await?; // 100 until you set it
    app.spawn_leader("relay", (counts, batch), relay);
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
