//! A member: serves the tenants over HTTP, and places them on workers while it leads.

use super::{Plan, Tenant};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate::recipes::{Index, Leadership, Mirror};
use quorate::{App, Map, Revision};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// A transaction has at most 128 comparisons: one for each tenant, and one for the leadership.
const MOVES_AT_ONCE: usize = 100;

#[derive(Clone)]
struct Service {
    app: App,
    tenants: Map<Tenant>,
    view: Mirror<Tenant>,
    by_worker: Index<Option<String>, Tenant>,
    workers: Mirror<String>,
    trial: Duration,
}

pub(crate) async fn run(app: App) -> anyhow::Result<()> {
    let tenants = app.client().map::<Tenant>("tenants/");
    let view = tenants.mirror().await?;
    let service = Service {
        app: app.clone(),
        by_worker: view.index(|tenant| tenant.worker.clone()),
        workers: app.client().discover("worker").await?,
        trial: Duration::from_secs(std::env::var("TRIAL_SECONDS")?.parse()?),
        tenants,
        view,
    };
    app.spawn_leader("placer", service.clone(), place);
    let routes = Router::new()
        .route("/tenants", get(list))
        .route("/tenants/{id}", get(read).post(create).put(replace))
        .route("/tenants/{id}/purchase", post(purchase))
        .route("/workers/{name}", get(on_worker))
        .with_state(service);
    let listener = tokio::net::TcpListener::bind(std::env::var("API")?).await?;
    let stopping = async move { app.stopping().await };
    Ok(axum::serve(listener, routes).with_graceful_shutdown(stopping).await?)
}

#[derive(Deserialize)]
struct Paging {
    after: Option<String>,
}

async fn list(service: State<Service>, paging: Query<Paging>) -> Answer {
    let page = service.tenants.range().after(paging.after.as_deref()).limit(100).await?;
    Ok(Json(page).into_response())
}

async fn read(service: State<Service>, id: Path<String>) -> Answer {
    let Some(entry) = service.tenants.entry(&id).await? else {
        return Ok(StatusCode::NOT_FOUND.into_response());
    };
    Ok(([(header::ETAG, format!("\"{}\"", entry.revision))], Json(entry.value)).into_response())
}

async fn create(service: State<Service>, id: Path<String>, tenant: Json<Tenant>) -> Answer {
    let expiry = (tenant.plan == Plan::Trial).then_some(service.trial);
    match service.tenants.ttl(expiry).put_if_absent(&id, &tenant).await? {
        Some(revision) => written(&service, revision).await,
        None => Ok(StatusCode::CONFLICT.into_response()),
    }
}

/// A trial keeps its expiry, and each tenant keeps what only a later release knows.
async fn replace(
    service: State<Service>,
    id: Path<String>,
    headers: HeaderMap,
    tenant: Json<Tenant>,
) -> Answer {
    let etag = headers.get(header::IF_MATCH).and_then(|etag| etag.to_str().ok());
    let Some(seen) = etag.and_then(|etag| etag.trim_matches('"').parse().ok()) else {
        return Ok(StatusCode::PRECONDITION_REQUIRED.into_response());
    };
    match service.tenants.update_if(&id, seen, &tenant).await? {
        Some(revision) => written(&service, revision).await,
        None => Ok(StatusCode::PRECONDITION_FAILED.into_response()),
    }
}

/// Ends a trial: the plan and the expiry change together.
async fn purchase(service: State<Service>, id: Path<String>) -> Answer {
    let tenants = &service.tenants;
    let purchase = service.app.client().transact(async |tx| {
        let Some(tenant) = tenants.get_in(tx, &id).await? else { return Ok(false) };
        tenants.put_in(tx, &id, &Tenant { plan: Plan::Paid, ..tenant })?;
        tenants.set_ttl_in(tx, &id, None).await
    });
    match purchase.with_revision().await? {
        (true, revision) => written(&service, revision).await,
        (false, _) => Ok(StatusCode::NOT_FOUND.into_response()),
    }
}

/// After the answer, each read of this process has the write, also one of the index.
async fn written(service: &Service, revision: Revision) -> Answer {
    service.view.wait_for(revision).await?;
    Ok((StatusCode::NO_CONTENT, [(header::ETAG, format!("\"{revision}\""))]).into_response())
}

async fn on_worker(service: State<Service>, Path(name): Path<String>) -> Answer {
    Ok(Json(service.by_worker.get(&Some(name))).into_response())
}

/// Gives each tenant without a live worker to one of those.
async fn place(mut service: Service, lead: Arc<Leadership>) -> quorate::Result<()> {
    while !lead.is_stop_requested() {
        let live = Vec::from_iter(service.workers.snapshot().values().map(|name| name.to_string()));
        let snapshot = service.view.snapshot();
        let is_placed = |tenant: &Tenant| live.iter().any(|it| tenant.worker.as_ref() == Some(it));
        let unplaced = snapshot.iter().filter(|(_, tenant)| !is_placed(tenant)).map(|(id, _)| id);
        let moves = Vec::from_iter(unplaced.zip(live.iter().cycle()).take(MOVES_AT_ONCE));
        if moves.is_empty() {
            tokio::select! {
                changed = service.view.changed() => changed?,
                changed = service.workers.changed() => changed?,
                () = lead.stop_requested() => {}
            }
            continue;
        }
        let tenants = &service.tenants;
        let placing = service.app.client().transact(async |tx| {
            tx.require(lead.held());
            for (id, worker) in &moves {
                if let Some(tenant) = tenants.get_in(tx, id).await? {
                    tenants.put_in(
                        tx,
                        id,
                        &Tenant { worker: Some(worker.to_string()), ..tenant },
                    )?;
                }
            }
            Ok(())
        });
        let ((), revision) = placing.with_revision().await?;
        service.view.wait_for(revision).await?;
    }
    Ok(())
}

type Answer = Result<Response, Unavailable>;

struct Unavailable(quorate::Error);

impl From<quorate::Error> for Unavailable {
    fn from(error: quorate::Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0.to_string()).into_response()
    }
}
