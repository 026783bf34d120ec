//! A service with an election, a job and shards, whose work has the fault that a file names.
//! `tests/alerts/run` starts it.
//!
//! | variable | meaning |
//! |---|---|
//! | `FAULT_FILE` | the file with the name of the fault; empty for none |
//! | `LIMIT_MAX` | the process refuses a higher value of the configuration `limit` |
//! | `HTTP_LISTEN` | the address of `/metrics` and `/readyz` |

use quorate::App;
use quorate::recipes::{JobRun, Leadership, Schedule, Shard};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

const STEP: Duration = Duration::from_millis(250);

#[tokio::main(worker_threads = 4)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let listener = TcpListener::bind(env::var("HTTP_LISTEN")?).await?;
    let limit_max: u32 = env::var("LIMIT_MAX")?.parse()?;
    let check = move |limit: &u32| if *limit <= limit_max { Ok(()) } else { Err("it is too high") };
    let mut server = JoinSet::new();
    let builder = App::from_env("billing")?.anchors(quorate_anchors::open).stop_on_signals();
    let service = builder.run(async |app| {
        server.spawn(serve(listener, app.clone()));
        let _limit = app.config("limit", 1).validate(check).await?;
        app.spawn_leader("relay", (), relay);
        app.spawn_job("invoices", Schedule::every(Duration::from_secs(10))?, (), invoices);
        app.spawn_shards("orders", 8, (), orders);
        app.stopping().await;
        Ok(())
    });
    Ok(service.await?)
}

fn has_fault(name: &str) -> bool {
    let file = env::var("FAULT_FILE").unwrap_or_default();
    std::fs::read_to_string(file).is_ok_and(|fault| fault == name)
}

async fn relay((): (), lead: Arc<Leadership>) -> io::Result<()> {
    while !lead.is_stop_requested() {
        sleep(STEP).await;
        if has_fault("fail") {
            return Err(io::Error::other("no database"));
        }
        if has_fault("crash") {
            std::process::exit(70);
        }
        while has_fault("freeze") {
            #[allow(clippy::disallowed_methods, reason = "this is the fault")]
            std::thread::sleep(STEP);
        }
    }
    Ok(())
}

async fn invoices((): (), _: Arc<JobRun>) -> io::Result<()> {
    while has_fault("hang-job") {
        sleep(STEP).await;
    }
    if has_fault("fail-job") {
        return Err(io::Error::other("no printer"));
    }
    Ok(())
}

async fn orders((): (), shard: Arc<Shard>) -> io::Result<()> {
    while !shard.is_stop_requested() {
        if shard.index() == 5 && has_fault("fail-shard") {
            return Err(io::Error::other("a bad order"));
        }
        sleep(STEP).await;
    }
    Ok(())
}

async fn serve(listener: TcpListener, app: App) {
    while let Ok((stream, _)) = listener.accept().await {
        _ = answer(stream, &app).await;
    }
}

async fn answer(mut stream: TcpStream, app: &App) -> io::Result<()> {
    let mut request = [0; 4096];
    let length = stream.read(&mut request).await?;
    let (status, body) = match app.readiness() {
        _ if request[..length].starts_with(b"GET /metrics") => (200, app.client().metrics()),
        Ok(()) => (200, String::new()),
        Err(error) => (503, error.to_string()),
    };
    let head = format!("HTTP/1.0 {status} -\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n");
    stream.write_all((head + &body).as_bytes()).await
}
